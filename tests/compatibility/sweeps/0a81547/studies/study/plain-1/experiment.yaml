# raysim 0.1.0, torch 2.13.0, Python 3.11.7
data:
  name: Digits
  copies: 1
  test: 100
partition:
  name: IID
  clients: 3
model:
  name: Linear
  bias: true
loss: null
local:
  optimizer:
    name: SGD
    lr: 0.1
    momentum: 0.0
    nesterov: false
    weight_decay: 0.0
  steps: 1
  epochs: null
  batch_size: 8
  shuffle: true
  keep_state: false
  head_steps: 0
  objective: null
  work: equal steps
keep: []
rule:
  name: Averaging
  server: null
  weighting: examples
uplink: []
downlink: null
cohort: null
devices: null
waiting: null
rounds: 4
stop: []
seed: 1
evaluate_every: 2
evaluation:
  validation: 0.0
  test: 0.0
  unseen: 0.0
  models:
  - server
  - own
  clients: null
  every: null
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
name: study
