# The steps that SGD and MaSS need at each batch size, with the best settings there: least squares on Gaussian inputs.
# The paper's bounds put the critical sizes at L1 / L = 16 and, for MaSS, also at κ̃ = 256.
data: {name: paper_tasks:OneLargeVariance}
partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}
local: {optimizer: {name: SGD, lr: 0.0625}, steps: 1, batch_size: 1, keep_state: true}
regimes:
  along: batch_size
  values: [1, 4, 16, 64, 256, 1024, 4096]
  target: 1.0e-4
  trials: 44
  seeds: 2
  examples_per_round: 64
  momentum: fixed
  noise: false
  variants:
    SGD: {}
    MaSS: {local.optimizer: {name: MaSS, lr: 0.0625, alpha: 0.0035, kappa: 256}}
