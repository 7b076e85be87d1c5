# How many local steps are worthwhile? Twenty clients with skewed labels need fewer rounds with more local steps, but
# doubling the steps never halves the rounds, because the clients drift apart. Result: each doubling of the local steps
# takes 0.67 times the rounds and the uplink, and 1.35 times the gradients, with no bend in between.
#
#   raysim regimes examples/regimes/local_steps.yaml
#       draws local_steps.png: rounds, and uplink on the right
#   raysim regimes examples/regimes/local_steps.yaml partition.alpha=100
#       the same with nearly IID data

data:
  name: Digits
  copies: 20

partition:
  name: Dirichlet
  clients: 20
  alpha: 0.1          # most of a client's images show one or two digits

model:
  name: MLP
  hidden: [32]

local:
  optimizer:
    name: SGD
    lr: 0.5           # starting point of the search at one local step
  steps: 1
  batch_size: 16

evaluation:
  validation: 0.02    # the target is on these examples, which are distorted copies and harder than the test set

regimes:
  along: local_steps
  values: [1, 2, 4, 8, 16, 32, 64, 128]
  target: 0.5
  metric: loss
  steps: {log_grid: [0.3, 3.0, 6]}
  seeds: 3
  max_rounds: 2000
