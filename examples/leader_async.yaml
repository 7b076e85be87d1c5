# Workers of unequal speed: 16 with similar data, the slowest about five times slower than the fastest.
#
#   raysim compare examples/leader_async.yaml                                      leader_async.png
#
# In its authors' code, leader SGD is asynchronous without stale models: fast workers take more steps between two
# communications (local.work: equal time). That halves the time of a round, for averaging as for leaders. Asynchronous
# EASGD is about as fast, and ends a little higher; DOWNPOUR, which sums all workers' updates, needs steps thirty times
# smaller and is last. As in examples/leader.yaml, leaders send little and learn less.
#
# Learning rate: for each variant the best of 0.01, 0.02, 0.03, 0.1, 0.2, 0.3 and 0.6 by the time to 95 % or, if none
# reached it, by the last test loss, on seed 7.

data: Digits
partition: {name: Dirichlet, clients: 16, alpha: 100}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 16}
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
    averaging, equal time: {rule: {name: Averaging, weighting: uniform}, local.work: equal time}
    LSGD: {rule: {name: Leader, pull: 0.03}, local.optimizer.lr: 0.2}
    LSGD, equal time: {rule: {name: Leader, pull: 0.03}, local.optimizer.lr: 0.2, local.work: equal time}
    EASGD, asynchronous: {rule: {name: AsyncEASGD, alpha: 0.3}, rounds: 1600, evaluate_every: 16}
    DOWNPOUR, asynchronous: {rule: {name: AsyncDownpour}, local.optimizer.lr: 0.01, rounds: 1600, evaluate_every: 16}
  plot: {metric: loss, against: [sim_seconds, client_updates]}
