# Leader SGD against its rivals with four workers of unequal speed, at equal simulated time.
# From the authors' code: shared data, crops and flips, Nesterov's momentum, weight decay, the pulls, EASGD's β, and
# exchanges of all workers at once after 16 steps each on average. Every method's learning rate is tuned.
# Smaller than theirs: 16,000 images of 8 x 8 pixels, an MLP, batches of 32 for 128, and about 25 epochs.
data:
  name: paper_tasks:Images
  data: {name: CIFAR10, download: true, augment: [{name: RandomCrop, padding: 1}, RandomFlip]}
  train: 16000
  shrink: 4
partition: {name: Shared, clients: 4}
model: {name: MLP, hidden: [128]}
local:
  optimizer: {name: SGD, lr: 0.01, momentum: 0.9, nesterov: true, weight_decay: 1.0e-4}
  keep_state: true
  steps: 16
  batch_size: 32
  work: equal time
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.2}, up: 1.0e+8, down: 1.0e+8, latency: 0.001}
rounds: 250
evaluate_every: 10
study:
  seeds: 5
  variants:
    LSGD:
      rule: &leader {name: Leader, pull: 0.1, pull_at: both}
      over: &fixed {local.optimizer.momentum: null, rule.pull: null}
    EASGD:
      rule: {name: EASGD, beta: 0.43}
      over: {local.optimizer.momentum: null, rule.beta: null}
    DOWNPOUR:   # a round is one worker's exchange. Stale updates may need less momentum, so that is tuned too.
      rule: AsyncDownpour
      local: {optimizer.lr: 0.003, work: equal steps}
      rounds: 1000
      evaluate_every: 40
    LSGD on fixed shards:   # outside the paper's setting
      partition: {name: IID, clients: 4}
      rule: *leader
      over: *fixed
  budget: {sim_seconds: 32}
  tune: {metric: accuracy, at: {last: 3}}
  plot: {metric: accuracy, against: [sim_seconds, bits_up]}
