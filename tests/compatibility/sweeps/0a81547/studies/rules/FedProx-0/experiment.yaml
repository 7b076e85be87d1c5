# raysim 0.1.0, torch 2.13.0, Python 3.11.7
data:
  name: Digits
  copies: 1
  test: 360
partition:
  name: Dirichlet
  clients: 32
  alpha: 0.1
  min_examples: 10
model:
  name: MLP
  hidden:
  - 32
  activation: relu
loss: null
local:
  optimizer:
    name: SGD
    lr: 0.6
    momentum: 0.0
    nesterov: false
    weight_decay: 0.0
  steps: null
  epochs: 3
  batch_size: 16
  shuffle: true
  keep_state: false
  head_steps: 0
  objective: null
  work: equal steps
keep: []
rule:
  name: FedProx
  mu: 0.01
  server: null
  weighting: examples
uplink: []
downlink: null
cohort: null
devices:
  step_seconds: 0.01
  example_seconds: null
  speed:
    name: LogNormal
    median: 1.0
    sigma: 0.5
  jitter: null
  up: 10000000.0
  down: null
  latency: 0.01
  availability: null
  dropout: 0.0
waiting: null
rounds: 2
stop: []
seed: 0
evaluate_every: 2
evaluation:
  validation: 0.0
  test: 0.2
  unseen: 0.0
  models:
  - server
  - own
  clients: null
  every: 10000
  statistics: averaged
  metrics: []
checkpoint_every: 0
probes: []
loggers: []
execution:
  form: auto
  block: null
  precision: float32
placement:
  actors: 0
  cpus_per_actor: 1.0
  gpus_per_actor: 0.0
  threads: null
  device: auto
  address: null
  timeout: 3600.0
  wait: 60.0
name: rules
