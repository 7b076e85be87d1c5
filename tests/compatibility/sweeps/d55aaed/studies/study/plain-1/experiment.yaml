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
  objective: null
rule:
  name: Averaging
  server: null
  weighting: examples
uplink: []
downlink: null
cohort: null
rounds: 4
seed: 1
evaluate_every: 2
checkpoint_every: 0
probes: []
execution:
  form: auto
  block: null
placement:
  actors: 0
  cpus_per_actor: 1.0
  gpus_per_actor: 0.0
  threads: 1
  device: auto
  address: null
  timeout: 3600.0
  wait: 60.0
name: study
