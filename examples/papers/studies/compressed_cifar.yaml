# Top-k with memory, layer by layer: the scaled line search with raysim's defaults, against three usual learning rates.
# As the paper assumes, the networks have batch normalisation and train until they fit their data: here 256 images, for
# 200 epochs. With four workers, each searches on its own quarter of the batch. Nothing is tuned.
# `loss` is the training loss, and `sim_seconds` counts steps, a trial of the search as a third of one.
data:
  name: paper_tasks:TrainingLoss
  data: {name: CIFAR10, download: true}
  train: 256
  shrink: 2
partition: {name: IID, clients: 1}
model: {name: ResNet, depth: 8, norm: batch, stride: 2}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 64, keep_state: true, shuffle: across rounds}
uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.01, per_layer: true}}]
devices: {step_seconds: 1}
rounds: 800
evaluate_every: 20
study:
  seeds: 3
  variants:
    line search: {local.optimizer: {name: Armijo, lr: 0.1, scale: 0.3}}
    lr 0.1: {}
    lr 0.05: {local.optimizer.lr: 0.05}
    lr 0.01: {local.optimizer.lr: 0.01}
  conditions:
    ResNet, 1 %: {}
    DenseNet, 1 %: {model: {name: DenseNet, growth: 8, blocks: [2, 2, 2], norm: batch}}
    four workers: {partition.clients: 4, local.batch_size: 16}
