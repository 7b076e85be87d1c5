# Which learning rates suit FedAdam with 400 clients a round? Tune small cohorts, fit laws, test them, and predict.
#
#   raysim regimes examples/regimes/regimes_cohort.yaml
data: {name: MNIST, download: true}
partition: {name: Dirichlet, clients: 1000, alpha: 0.3}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.1}, epochs: 1, batch_size: 20}
rule: {name: FedAdam, lr: 0.01}
regimes:
  along: cohort
  values: [5, 10, 20, 40, 80]
  over: [local.optimizer.lr, rule.server.lr]
  target: 0.3
  trials: 10
  predict: [400]
