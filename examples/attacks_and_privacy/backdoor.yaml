# A backdoor against four ways to aggregate: of 100 clients, 20 train in each round. Byzantine ones give half of their
# images a trigger of 3 x 3 pixels and the label 0; "scaled" ones also send their update five times as long.
#
#   raysim compare examples/attacks_and_privacy/backdoor.yaml                                        backdoor.png
#   raysim compare examples/attacks_and_privacy/backdoor.yaml "data={name: MNIST, download: true}"   the same on MNIST
#
# Clipping's norm is a little below the median norm of honest updates, on seed 7. Bulyan expects four Byzantine clients
# in a round, the most that 20 allow. Nothing was tuned.

data: {name: Digits, copies: 4}
partition: {name: Dirichlet, clients: 100, alpha: 1.0}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 10, batch_size: 16}
rule: {name: Averaging, weighting: uniform}
uplink: [{name: Backdoor, hostile: 0}, {name: Scale, hostile: 0, factor: 1}]
cohort: 20
rounds: 60
evaluate_every: 20

study:
  seeds: 3
  plot: [{metric: attack_success}, {metric: accuracy}]
  variants:
    mean: {}
    clipping:
      uplink: [{name: Backdoor, hostile: 0}, {name: Scale, hostile: 0, factor: 1}, {name: Clip, norm: 0.5}]
    median: {rule: {name: Robust, aggregator: Median}}
    Bulyan: {rule: {name: Robust, aggregator: {name: Bulyan, byzantine: 4}}}
  conditions:
    nobody hostile: {}
    2 %: {uplink.0.hostile: 0.02}
    2 %, scaled: {uplink.0.hostile: 0.02, uplink.1.hostile: 0.02, uplink.1.factor: 5}
    10 %: {uplink.0.hostile: 0.1}
    10 %, scaled: {uplink.0.hostile: 0.1, uplink.1.hostile: 0.1, uplink.1.factor: 5}
