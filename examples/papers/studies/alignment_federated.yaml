# FedGA against its rivals. From the authors' code: 47 clients with one class each, 10 in a round, 10 steps on all of a
# client's data, the weight decay, and the values from which tuning starts. Their SCAFFOLD is the "fresh" one.
# Smaller than theirs: two-digit numbers of 7 x 14 pixels for EMNIST, 64 images a client for 2,400, an MLP, 600 rounds.
# FedGA and SCAFFOLD have two exchanges in a round, so the others also run for twice the rounds.
data: {name: paper_tasks:Numbers, data: {name: MNIST, download: true}, each: 160, shrink: 4}
partition: {name: SortedMix, clients: 47}
evaluation: {validation: 0.6}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.05, weight_decay: 0.001}, steps: 10}
cohort: 10
rounds: 600
evaluate_every: 20
study:
  seeds: 5
  variants:
    FedGA: {rule: {name: FedGA, beta: 0.025}}
    SCAFFOLD: {rule: {name: Scaffold, option: fresh}, over: {rule.server_lr: null}}
    FedAvg: {}
    FedAvg, twice the rounds: {rounds: 1200, evaluate_every: 40}
    FedProx, twice the rounds: {rule: {name: FedProx, mu: 0.1}, rounds: 1200, evaluate_every: 40}
  tune: {metric: accuracy, at: {last: 5}}
  plot: {metric: accuracy}
