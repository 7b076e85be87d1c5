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
  objective: null
rule:
  name: Gossip
  topology:
    name: Ring
  order: adapt-then-combine
  period: 8
uplink: []
downlink: null
cohort: null
rounds: 2
seed: 0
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
name: rules
