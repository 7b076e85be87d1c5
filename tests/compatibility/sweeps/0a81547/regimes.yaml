data: {name: Digits, test: 100}
partition: {name: IID, clients: 1}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 4
evaluate_every: 2
regimes: {values: [4, 8], target: 2.0, steps: {log_grid: [0.5, 2, 2]}, seeds: 1, max_rounds: 20, noise: false}
