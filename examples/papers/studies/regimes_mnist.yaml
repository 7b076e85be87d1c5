# The steps that MaSS needs to a training loss on MNIST at each batch size, with the best settings there.
data: {name: paper_tasks:TrainingLoss, data: {name: MNIST, download: true}, measured: 2000}
partition: {name: IID, clients: 1}
model: {name: MLP, hidden: [100, 100, 100]}
local: {optimizer: {name: MaSS, lr: 0.01, alpha: 0.05, kappa: 6}, steps: 1, batch_size: 4, keep_state: true}
regimes:
  along: batch_size
  values: [4, 16, 64, 256, 1024, 4096]
  target: 0.2
  trials: 12
  seeds: 2
  max_rounds: 400
  examples_per_round: 512
  noise: false
  variants:
    MaSS on MNIST: {}
