data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 4
evaluate_every: 2
sweep:
  over: {rule: [Averaging, {name: FedProx, mu: 0.1}]}
