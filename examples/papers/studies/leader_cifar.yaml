# Leader SGD against asynchronous EASGD and DOWNPOUR at equal simulated time. Four workers of unequal speed exchange
# after about 16 steps. A round of the asynchronous rules is one worker's exchange, so they have four times as many.
data: {name: paper_tasks:Images, data: {name: CIFAR10, download: true}, shrink: 2}
partition: {name: IID, clients: 4}
model: CNN
local:
  optimizer: {name: SGD, lr: 0.02, momentum: 0.9, nesterov: true, weight_decay: 1.0e-4}   # the authors'
  keep_state: true
  steps: 16
  batch_size: 32
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.2}, up: 1.0e+8, down: 1.0e+8, latency: 0.001}
rounds: 2000
evaluate_every: 80
study:
  seeds: 5
  variants:
    LSGD:
      rule: {name: Leader, pull: 0.1, pull_at: both}
      local.work: equal time
      rounds: 500
      evaluate_every: 20
      over: &fixed {local.optimizer.momentum: null}
    EASGD: {rule: {name: AsyncEASGD, beta: 0.43}, over: *fixed}
    DOWNPOUR: {rule: AsyncDownpour, local.optimizer.lr: 0.003}   # stale updates may need less momentum, so it is tuned
  budget: {sim_seconds: 64}
  tune: {recheck: 1, metric: accuracy, at: {last: 3}}
  plot: {metric: accuracy, against: [sim_seconds, bits_up]}
