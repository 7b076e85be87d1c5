# Workers of unequal speed: 16 that share all data, the slowest about five times slower than the fastest.
#
#   raysim compare examples/stragglers/leader_async.yaml   leader_async.png
#
# In its authors' code, leader SGD is asynchronous without stale models: fast workers take more steps between two
# communications (local.work: equal time). That halves the time of a round, for averaging as for leaders. DOWNPOUR,
# which sums all workers' updates, needs far smaller steps and is last.
#
# The values were chosen with study.tune.trials=12. That would switch off the pull of LSGD with equal steps, since the
# target is reached in five rounds, so it has the values of examples/decentralised/leader.yaml.

data: Digits
partition: {name: Shared, clients: 16}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.25}, steps: 10, batch_size: 16}
rounds: 60
devices:
  step_seconds: 0.01
  speed: LogNormal
  up: 1.0e+8
  down: 1.0e+8
  latency: 0.01

study:
  seeds: 3
  target: {accuracy: 0.93}
  variants:
    averaging: {rule: {name: Averaging, weighting: uniform}}
    averaging, equal time:
      {rule: {name: Averaging, weighting: uniform}, local.optimizer.lr: 0.186, local.work: equal time}
    LSGD: {rule: {name: Leader, pull: 0.125}}
    LSGD, equal time: {rule: {name: Leader, pull: 0.3}, local.optimizer.lr: 0.125, local.work: equal time}
    EASGD, asynchronous:
      {rule: {name: AsyncEASGD, beta: 0.4, alpha: 0.3}, local.optimizer.lr: 0.15, rounds: 1600, evaluate_every: 16}
    DOWNPOUR, asynchronous: {rule: {name: AsyncDownpour}, local.optimizer.lr: 0.002, rounds: 1600, evaluate_every: 16}
  plot: {metric: loss, against: [sim_seconds, client_updates]}
