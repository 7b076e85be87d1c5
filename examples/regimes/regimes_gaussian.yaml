# Theory and measurement in one figure: least squares on Gaussian inputs, whose constants are known exactly.
#
#   raysim regimes examples/regimes/regimes_gaussian.yaml   regimes_gaussian.png; a few minutes on two cores
#
# 64 coordinates with largest eigenvalue L = 1 and trace 2 have L1 = 2 L + tr H = 4 and κ̃ = d + 2 = 66. So SGD should
# gain linearly from batches up to about L1/L = 4, and then no more; MaSS linearly up to 4, like the square root up to
# 66, and then no more. Result, with the best learning rate of each batch size: 4.4 (3.7 to 5.1) for SGD, 6.1 (5.5 to
# 6.9) and 67 (59 to 77) for MaSS. The intervals are those of the curve's fit; a target at a finite distance, and the
# best learning rates in place of the theoretical ones, move it a little.
#
# 20,000 examples for batches up to 512, as batches are drawn without replacement and theory assumes independent draws.

data:
  name: GaussianRegression
  examples: 20000
  eigenvalues: [
    1, 0.06233, 0.0585, 0.0549, 0.0516, 0.0484, 0.0455, 0.0427, 0.0401, 0.0376, 0.0353, 0.0332,
    0.0311, 0.0292, 0.0274, 0.0258, 0.0242, 0.0227, 0.0213, 0.02, 0.0188, 0.0176, 0.0166, 0.0156,
    0.0146, 0.0137, 0.0129, 0.0121, 0.0113, 0.0106, 0.01, 0.00939, 0.00881, 0.00827, 0.00777, 0.00729,
    0.00685, 0.00643, 0.00604, 0.00567, 0.00532, 0.00499, 0.00469, 0.0044, 0.00413, 0.00388, 0.00364, 0.00342,
    0.00321, 0.00301, 0.00283, 0.00266, 0.0025, 0.00234, 0.0022, 0.00206, 0.00194, 0.00182, 0.00171, 0.0016,
    0.00151, 0.00141, 0.00133, 0.00125]

partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}

local:
  optimizer: {name: SGD, lr: 0.25}    # the search itself begins at 1 / L1
  steps: 1
  batch_size: 1
  keep_state: true                    # rounds only mark evaluations, so momentum carries over

regimes:
  along: batch_size
  values: [1, 2, 4, 8, 16, 32, 64, 128, 256, 512]
  target: 0.0001
  steps: {log_grid: [0.6, 2.4, 7]}
  seeds: 3
  max_rounds: 2000
  examples_per_round: 256
  variants:
    SGD: {}
    # alpha and kappa are replaced by the theoretical values
    MaSS: {local.optimizer: {name: MaSS, lr: 0.25, alpha: 0.05, kappa: 2}}
