# Leaders: 16 workers with their own models, pulled to the best of them (LSGD), to a centre (EASGD), or averaged.
#
#   raysim compare examples/leader.yaml                                            leader.png
#   raysim compare examples/leader.yaml partition.alpha=1 --folder runs/unlike     heterogeneous data
#
# The workers' data are similar, as leader methods assume. Per round, averaging beats the leader methods. But only the
# leader sends its model, and the others send just their loss, so leaders win on a budget of less than about 1 MB. On
# heterogeneous data the worker with the easiest data has the smallest loss, and following it is worse: try
# partition.alpha=1.
#
# Learning rate: for each variant the better of 0.1 and 0.3 by the test loss after 60 rounds, on IID data and seed 7; pulls
# from 0.03, 0.1, 0.3 and 0.5, EASGD's alpha from 0.9 / 16 and 0.3.

data: Digits
partition: {name: Dirichlet, clients: 16, alpha: 100}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 16}
rounds: 60

study:
  variants:
    averaging: {rule: {name: Averaging, weighting: uniform}}
    EASGD: {rule: {name: EASGD, beta: 0.9, alpha: 0.3}}
    LSGD, one leader: {rule: {name: Leader, pull: 0.03}, local.optimizer.lr: 0.1}
    LSGD, four groups: {rule: {name: Leader, groups: 4, pull: 0.1, global_pull: 0.03}}
  plot: {metric: loss, against: [round, bits_up]}
