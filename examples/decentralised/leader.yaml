# Leaders: 16 workers that share all data, pulled to the best of them (LSGD), to a centre (EASGD), or averaged.
#
#   raysim compare examples/decentralised/leader.yaml
#       draws leader.png
#   raysim compare examples/decentralised/leader.yaml partition.name=IID --folder runs/shards
#       a fixed shard for each worker
#
# All variants end level. But only a leader sends its model, and the others send just their loss, so one leader needs a
# sixteenth of the uplink. On fixed shards a leader fits its own examples and keeps the lead, and following it is worse.
#
# Learning rates and pulls were chosen with study.tune.trials=14.

data: Digits
partition: {name: Shared, clients: 16}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.25}, steps: 10, batch_size: 16}
rounds: 60

study:
  seeds: 3
  variants:
    averaging: {rule: {name: Averaging, weighting: uniform}}
    EASGD: {rule: {name: EASGD, beta: 0.85, alpha: 0.2}}
    LSGD, one leader: {rule: {name: Leader, pull: 0.125}}
    LSGD, four groups: {rule: {name: Leader, groups: 4, pull: 0.125, global_pull: 0.008}}
  plot: {metric: loss, against: [round, bits_up]}
