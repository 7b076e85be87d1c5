# One leader against four at equal simulated time. The 16 workers of leader_sixteen.yaml stand in four machines, with
# links between these that are 25 times slower than those within. Four leaders cross them only in every fourth round.
# The learning rate and the steps between exchanges are tuned.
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
rule: {name: Leader, pull: 0.1, pull_at: both, global_link: 4.0e+6}
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.2}, up: 1.0e+8, down: 1.0e+8, latency: 0.001}
rounds: 1000
evaluate_every: 4
study:
  seeds: 5
  variants:
    one leader:
      over: {local.steps: auto, local.optimizer.momentum: null, rule.pull: null}
    four leaders:
      rule: {groups: 4, global_pull: 0.1, global_every: 4}
      over: {local.steps: auto, local.optimizer.momentum: null, rule.pull: null, rule.global_pull: null}
  budget: {sim_seconds: 12}
  tune: {metric: accuracy}
  plot: {metric: accuracy, against: sim_seconds}
