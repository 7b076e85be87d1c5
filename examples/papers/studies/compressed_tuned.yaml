# The tasks of compressed_cifar.yaml, with a constant learning rate that is tuned for each.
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
    tuned: {}
  conditions:
    ResNet, 1 %: {}
    DenseNet, 1 %: {model: {name: DenseNet, growth: 8, blocks: [2, 2, 2], norm: batch}}
    four workers: {partition.clients: 4, local.batch_size: 16}
  tune: {trials: 6, recheck: 0, at: {last: 3}}
