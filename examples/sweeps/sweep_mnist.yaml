# Six learning rates and four batch sizes on MNIST with 1,000 clients; docs/clusters.md submits it to a cluster.
#
#   raysim sweep examples/sweeps/sweep_mnist.yaml
data: {name: MNIST, download: true}
partition: {name: Dirichlet, clients: 1000, alpha: 0.3}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD}, epochs: 1, batch_size: 20}
cohort: 100
rounds: 60
evaluate_every: 5
sweep:
  over:
    local.optimizer.lr: [0.01, 0.03, 0.1, 0.3, 1.0, 3.0]
    local.batch_size: [5, 10, 20, 60]
  metric: accuracy
