# How large a batch is worthwhile? For each batch size, find the best learning rate and count the iterations that a
# small network needs to reach a validation loss of 0.5 on handwritten digits, over three seeds.
#
#   raysim regimes examples/regimes/regimes.yaml
#       draws regimes.png, a table, and a recommendation
#   raysim regimes examples/regimes/regimes.yaml regimes.metric=accuracy regimes.target=0.8
#   raysim regimes examples/regimes/regimes.yaml regimes.along=clients 'regimes.values=[1,2,4,8,16,32,64,128]' \
#     regimes.examples_per_round=null local.batch_size=4 regimes.max_rounds=8000
#       clients in place of the batch
#
# Result: m* = 88 (76 to 102), where the gradient noise scale along the run is 103 (66 to 222). Takes up to three
# minutes on two cores.
#
# One client iterates over shuffled epochs of 28,740 images. That is many times the largest batch: with batches near the
# size of the training set, draws without replacement would look better than the independent ones that theory assumes.

data:
  name: Digits        # comes with scikit-learn: nothing to download
  copies: 20

partition:
  name: IID
  # batch size alone; with more clients, one step each equals a step on a proportionally larger batch
  clients: 1

model:
  name: MLP
  hidden: [32]

local:
  optimizer:
    name: SGD
    lr: 0.05          # starting point of the search at batch size 1
  steps: 1
  batch_size: 1

evaluation:
  validation: 0.02    # the target is on these examples, which are distorted copies and harder than the test set

regimes:
  along: batch_size
  values: [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048]
  target: 0.5
  metric: loss
  steps: {log_grid: [0.3, 3.0, 6]}
  seeds: 3
  max_rounds: 2000
  examples_per_round: 512     # a round's local steps: 512 at batch size 1, one from 512 on
