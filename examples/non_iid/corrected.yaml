# Drift correction: 20 clients with one or two digits each take 50 local steps per round, towards their own optima.
#
#   raysim compare examples/non_iid/corrected.yaml                                    corrected.png
#   raysim compare examples/non_iid/corrected.yaml study.seeds=5 --folder runs/five   more seeds
#
# SCAFFOLD and FedDyn keep a correction for each client and need a fraction of the rounds (SCAFFOLD sends twice as
# much in each). FedProx only holds clients back, which gains nothing in the end over the best learning rate of FedAvg.
# FedNova corrects unequal numbers of steps; here they are equal and it is FedAvg, so it is left out: `raysim compare
# --rules` has it. Drift is the clients' mean squared distance from their mean right before they are averaged.
#
# Each variant uses its best settings by the test loss after 20 rounds, averaged over other seeds (7, 8, 9): learning
# rate from 0.1, 0.3, 1, 3 and 10, FedProx's mu from 0.01 and 0.1, FedDyn's alpha from 0.03 and 0.1. FedAvg's best, 3,
# starts badly.
#
# The setting is the clearest of several that were tried. With Dirichlet 0.05 in place of label shards only FedDyn stood
# out (two seeds); with an MLP SCAFFOLD was level with FedAvg, and FedDyn's tuned setting failed on one of two seeds.

data: Digits
partition: {name: LabelShards, clients: 20, labels_per_client: 1}
model: Linear
local: {optimizer: {name: SGD, lr: 3.0}, epochs: 10, batch_size: 16}
rounds: 20
probes: [Drift]

study:
  seeds: 2
  variants:
    FedAvg: {}
    FedProx: {rule: {name: FedProx, mu: 0.01}}
    SCAFFOLD: {rule: Scaffold, local.optimizer.lr: 1.0}
    FedDyn: {rule: {name: FedDyn, alpha: 0.03}, local.optimizer.lr: 0.1}
  plot:
    - {metric: loss, against: [round, bits_up]}
    - {metric: drift, against: round}
  columns: [drift]
