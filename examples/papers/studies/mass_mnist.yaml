# MaSS against SGD, Nesterov's momentum and Adam, on all of MNIST. A round is an epoch, and `loss` the training loss.
# Tuning varies every learning rate, both momenta, and α and κ of MaSS.
data: {name: paper_tasks:TrainingLoss, data: {name: MNIST, download: true}}
partition: {name: IID, clients: 1}
model: {name: MLP, hidden: [100, 100, 100]}
local: {optimizer: {name: SGD, lr: 0.1}, epochs: 1, batch_size: 64, keep_state: true}
rounds: 40
evaluate_every: 4
study:
  seeds: 5
  variants:
    MaSS: {local.optimizer: {name: MaSS, lr: 0.03, alpha: 0.05, kappa: 3}}
    SGD: {}
    Nesterov: {local.optimizer: {name: SGD, lr: 0.02, momentum: 0.9, nesterov: true}}
    Adam:
      local.optimizer: {name: Adam, lr: 0.0005}
      over: {local.optimizer.beta1: auto}
  tune: {recheck: 1}
