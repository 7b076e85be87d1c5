# Top-k with memory, layer by layer: the scaled line search with raysim's defaults, against three usual learning rates.
# Nothing is tuned. `loss` is the training loss, and `sim_seconds` counts steps, a trial of the search as a third of one.
data:
  name: paper_tasks:TrainingLoss
  data: {name: CIFAR10, download: true}
  train: 10000
  shrink: 2
  measured: 2000
partition: {name: IID, clients: 1}
model: {name: ResNet, depth: 8, groups: 4}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 64, keep_state: true, shuffle: across rounds}
uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.01, per_layer: true}}]
devices: {step_seconds: 1}
rounds: 1000
evaluate_every: 100
study:
  seeds: 3
  variants:
    line search: {local.optimizer: {name: Armijo, lr: 0.1, scale: 0.3}}
    lr 0.1: {}
    lr 0.05: {local.optimizer.lr: 0.05}
    lr 0.01: {local.optimizer.lr: 0.01}
  conditions:
    ResNet, 1 %: {}
    ResNet, 10 %: {uplink.0.compressor.fraction: 0.1}
    DenseNet, 1 %: {model: &dense {name: DenseNet, growth: 8, blocks: [2, 2, 2], groups: 4}}
    DenseNet, 10 %: {model: *dense, uplink.0.compressor.fraction: 0.1}
