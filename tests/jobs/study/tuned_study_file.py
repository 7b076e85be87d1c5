"""The file of a small tuned study."""

TEXT = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: SGD, steps: 2, batch_size: 8}
rounds: 3
study:
  seeds: 2
  variants:
    FedAvg: {}
    FedAdam: {rule: FedAdam, over: {rule.server.lr: {log_uniform: [1e-3, 1]}}}
  tune: {trials: 5, recheck: 1}
"""
