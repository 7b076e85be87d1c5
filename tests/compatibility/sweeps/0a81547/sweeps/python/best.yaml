# Best of 2 configurations (lr=0.1) by final loss: 0.76138
# Not complete: data.x_train, data.y_train, data.x_test, data.y_test exists in Python only.
name: sweep-best
data:
  name: Arrays
  x_train: float32[40, 3] 5546000fd315f332
  y_train: int64[40] 595ce051237f372a
  x_test: float32[40, 3] 5546000fd315f332
  y_test: int64[40] 595ce051237f372a
  groups: null
  classes: null
  loss: null
  normalize: true
partition:
  name: IID
  clients: 2
model:
  name: Linear
  bias: true
loss: null
local:
  name: Local
  optimizer:
    name: SGD
    lr: 0.1
    momentum: 0.0
    nesterov: false
    weight_decay: 0.0
  steps: 1
  epochs: null
  batch_size: 4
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
rounds: 2
stop: []
seed: 0
evaluate_every: 1
evaluation:
  name: Evaluation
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
  name: Execution
  form: auto
  block: null
  precision: float32
placement:
  name: Placement
  actors: 0
  cpus_per_actor: 1.0
  gpus_per_actor: 0.0
  threads: null
  device: auto
  address: null
  timeout: 3600.0
  wait: 60.0
