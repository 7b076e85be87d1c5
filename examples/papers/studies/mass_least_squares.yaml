# The paper's hard case for momentum: each input has one coordinate that is not zero, and a batch is one example.
# Here L1 = 6 and κ̃ = 6, so the theory's learning rate is 1/6, with α = 1/48 or a momentum of 0.96.
data: {name: ComponentDecoupled, scales: [1, 0.125]}
partition: {name: IID, clients: 1}
model: {name: Linear, bias: false}
local: {optimizer: {name: SGD, lr: 0.167}, steps: 20, batch_size: 1, keep_state: true}
rounds: 150
study:
  seeds: 5
  variants:
    "least squares, MaSS": {local.optimizer: {name: MaSS, lr: 0.167, alpha: 0.02, kappa: 6}}
    "least squares, SGD": {}
    "least squares, Nesterov": {local.optimizer: {name: SGD, lr: 0.03, momentum: 0.9, nesterov: true}}
    "least squares, Nesterov by theory":
      local.optimizer: {name: SGD, lr: 0.167, momentum: 0.96, nesterov: true}
      over: {local.optimizer.lr: null, local.optimizer.momentum: null}
  target: {loss: 1.0e-8}
  tune: {seeds: 10}   # with few seeds, unstable settings win by luck
