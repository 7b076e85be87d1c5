# The hard case for momentum: inputs with one non-zero coordinate, where Nesterov's method fails with mini-batches.
#
#   raysim regimes examples/regimes/regimes_decoupled.yaml   regimes_decoupled.png; under two minutes on two cores
#
# With d = 32 coordinates L1/L and κ̃ are both 3 d = 96: SGD and MaSS should gain linearly from batches up to about 96,
# and then no more; there are no diminishing returns in between. Single trajectories have heavier tails than their mean,
# which theory bounds, so small batches tolerate larger steps than predicted, and the lower the target, the smaller m*
# comes out. Here the target is below a hundredth of the initial loss. Result: 74 (66 to 84) for SGD; about 137 (59 to
# 366) for MaSS, where the measurements cannot distinguish one critical size from two.

data:
  name: ComponentDecoupled
  examples: 20000
  scales: [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1,
           0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25, 0.25]

partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}

local:
  optimizer: {name: SGD, lr: 0.16}    # the search itself begins at 1 / L1
  steps: 1
  batch_size: 1
  keep_state: true

regimes:
  along: batch_size
  values: [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024]
  target: 0.003
  steps: {log_grid: [0.5, 2.5, 7]}
  seeds: 5
  max_rounds: 2000
  examples_per_round: 64
  variants:
    SGD: {}
    # alpha and kappa are replaced by the theoretical values
    MaSS: {local.optimizer: {name: MaSS, lr: 0.16, alpha: 0.1, kappa: 2}}
