# Savings from compression: 16 clients with skewed labels send their updates in full, or in far fewer bits.
#
#   raysim compare examples/compression/compressed.yaml                                   compressed.png
#   raysim compare examples/compression/compressed.yaml local.steps=1 --folder runs/one   a message after every step
#
# Per round, all but the stochastic sign are close. Per bit, top-k and signs reach the same loss with a seventieth
# and a thirtieth of the traffic of full updates. They discard most of a row, so they need error feedback. QSGD and
# scaled stochastic signs are unbiased and need none; a single random bit is noisy, though, and needs
# a smaller step.
#
# Learning rate: for each variant the best of 0.03, 0.1, 0.3, 0.6 and 1 by the test loss after 100 rounds, on seed 7.

data: Digits
partition: {name: Dirichlet, clients: 16, alpha: 0.5, min_examples: 10}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.6}, steps: 5, batch_size: 16}
rounds: 100
evaluate_every: 2

study:
  seeds: 2
  variants:
    in full: {}
    top-k 1 %, feedback: {uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.01}}]}
    QSGD, 1 level: {uplink: [{name: QSGD, levels: 1}]}
    sign, feedback: {uplink: [{name: Feedback, compressor: Sign}]}
    stochastic sign: {uplink: [{name: StochasticSign, bound: max, scaled: true}], local.optimizer.lr: 0.1}
  plot: {metric: loss, against: [round, bits_up]}
