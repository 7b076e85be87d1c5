# Which learning rates suit FedAdam for a network of width 512, after 30 rounds? Tune narrow ones, and predict.
#
#   raysim regimes examples/regimes_width.yaml
data: {name: MNIST, download: true}
partition: {name: Dirichlet, clients: 1000, alpha: 0.3}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.1}, epochs: 1, batch_size: 20}
rule: {name: FedAdam, lr: 0.01}
cohort: 20
evaluate_every: 30
regimes:
  along: model.hidden.0
  values: [8, 16, 32, 64, 128]
  budget: {rounds: 30}
  trials: 16
  tolerance: 0.05
  predict: [512]
