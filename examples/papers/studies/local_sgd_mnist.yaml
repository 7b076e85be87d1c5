# Local SGD with mini-batches on deep ReLU networks: three widths, and three numbers of local steps.
# The network, inputs of length 1 and the squared loss are those of the theory. `loss` is the training loss.
data:
  name: paper_tasks:TrainingLoss
  data: {name: UnitSphere, data: {name: MNIST, download: true}}
  train: 10000
partition: {name: LabelShards, clients: 10, labels_per_client: 2}
model: {name: DeepReLU, depth: 3}
local: {optimizer: {name: SGD, lr: 0.01}, steps: 1, batch_size: 16}
probes: [GradientDeviation]
rounds: 160
evaluate_every: 20
study:
  seeds: 5
  variants:
    narrow: {model.width: 32, local.optimizer.lr: 0.08}
    medium: {model.width: 128, local.optimizer.lr: 0.04}
    wide: {model.width: 512, local.optimizer.lr: 0.02}
  conditions:
    1 step: {local.steps: 1}
    4 steps: {local.steps: 4}
    16 steps: {local.steps: 16}
  tune: {trials: 8, recheck: 1}
