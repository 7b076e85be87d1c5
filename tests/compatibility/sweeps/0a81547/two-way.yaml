data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 4
evaluate_every: 2
study:
  variants: {plain: {}, slow: {local.optimizer.lr: 0.01}}
  conditions: {even: {}, uneven: {partition: {name: Dirichlet, clients: 3, alpha: 0.5}}}
