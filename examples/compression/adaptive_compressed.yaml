# Line search under compression: 1 worker, least squares in 100 dimensions, 2 numbers per message.
#
#   raysim compare examples/compression/adaptive_compressed.yaml
#       draws adaptive_compressed.png
#   raysim compare examples/compression/adaptive_compressed.yaml data.clients=4 --folder runs/four
#       four workers
#
# CSGD-ASSS: a line search finds each step, the step is scaled by a, and the entries that top-k drops are stored and
# sent later. Stored entries are about 1/fraction rounds old when they are sent. The search ignores this delay and takes
# steps near the undelayed stability limit, so a = 1 diverges, and a has to shrink with the fraction that is sent. Fixed
# steps have the same limit, but you have to know it: 0.3 is above it and 0.03 is slow.
#
# Tuned on this problem: a from 0.03, 0.05, 0.1, 0.3, 0.5 and 1 (up to 0.05 it converges), steps from 0.03, 0.1, 0.3, 1
# and 2.

data: {name: Quadratic, clients: 1, dimension: 100, examples: 100, heterogeneity: 0.0}
partition: ByGroup
model: {name: Linear, bias: false}
local: {optimizer: {name: Armijo, lr: 0.1}, steps: 1, keep_state: true}
uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.02}}]
rounds: 300
evaluate_every: 5

study:
  variants:
    search, a = 1: {}
    search, a = 0.3: {local.optimizer.scale: 0.3}
    search, a = 0.05: {local.optimizer.scale: 0.05}
    fixed step 0.3: {local: {optimizer: {name: SGD, lr: 0.3}, keep_state: false}}
    fixed step 0.1: {local: {optimizer: {name: SGD, lr: 0.1}, keep_state: false}}
    fixed step 0.03: {local: {optimizer: {name: SGD, lr: 0.03}, keep_state: false}}
  plot: {metric: loss, against: round}
