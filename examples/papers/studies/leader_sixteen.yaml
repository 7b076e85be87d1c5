# The experiment of leader_cifar.yaml with 16 workers, for half the time. As in the authors' code, LSGD has four groups,
# whose workers meet four times between two meetings of all. β = 0.9 is the choice of EASGD's own authors.
data:
  name: paper_tasks:Images
  data: {name: CIFAR10, download: true, augment: [{name: RandomCrop, padding: 1}, RandomFlip]}
  train: 16000
  shrink: 4
partition: {name: Shared, clients: 16}
model: {name: MLP, hidden: [128]}
local:
  optimizer: {name: SGD, lr: 0.02, momentum: 0.9, nesterov: true, weight_decay: 1.0e-4}
  keep_state: true
  steps: 16
  batch_size: 32
  work: equal time
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.2}, up: 1.0e+8, down: 1.0e+8, latency: 0.001}
rounds: 125
evaluate_every: 4
study:
  seeds: 5
  variants:
    LSGD, 16:
      rule: {name: Leader, pull: 0.1, pull_at: both, groups: 4, global_pull: 0.1, global_every: 4}
      local.steps: 4
      rounds: 500
      evaluate_every: 16
      over: {local.optimizer.momentum: null, rule.pull: null, rule.global_pull: null}
    EASGD, 16:
      rule: {name: EASGD, beta: 0.43}
      over: &fixed {local.optimizer.momentum: null, rule.beta: null}
    EASGD with β = 0.9, 16:
      rule: {name: EASGD, beta: 0.9}
      over: *fixed
  budget: {sim_seconds: 16}
  tune: {metric: accuracy, at: {last: 3}}
  plot: {metric: accuracy, against: sim_seconds}
