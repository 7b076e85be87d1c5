# One leader against four at equal simulated time. 16 workers stand in four machines, with links between these that are
# 25 times slower than those within. Four leaders cross them only in every fourth round, as in the authors' code.
data: {name: paper_tasks:Images, data: {name: CIFAR10, download: true}, shrink: 2}
partition: {name: IID, clients: 16}
model: CNN
local:
  optimizer: {name: SGD, lr: 0.02, momentum: 0.9, nesterov: true, weight_decay: 1.0e-4}   # the authors'
  keep_state: true
  steps: 16
  batch_size: 32
  work: equal time
rule: {name: Leader, pull: 0.1, pull_at: both, global_link: 4.0e+6}
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.2}, up: 1.0e+8, down: 1.0e+8, latency: 0.001}
rounds: 1000
evaluate_every: 8
study:
  seeds: 5
  variants:
    one leader: {over: &fields {local.steps: auto, local.optimizer.momentum: null}}
    four leaders: {rule: {groups: 4, global_pull: 0.1, global_every: 4}, over: *fields}
  budget: {sim_seconds: 24}
  tune: {trials: 12, recheck: 1, metric: accuracy}
  plot: {metric: accuracy, against: sim_seconds}
