# Which learning rate suits a transformer of width 256? Tune narrow ones on as many tokens, and predict.
#
#   raysim regimes examples/regimes/regimes_width.yaml
#
# It needs Tiny Shakespeare as tinyshakespeare.txt: data/tinyshakespeare/input.txt in github.com/karpathy/char-rnn.
data: {name: Text, path: tinyshakespeare.txt, length: 32, test_fraction: 0.02, speakers: false}
partition: {name: IID, clients: 1}
model: {name: Transformer, layers: 1, heads: 2}
local: {optimizer: {name: Adam, lr: 0.01}, steps: 20, batch_size: 8, keep_state: true}
evaluation: {validation: 0.02}
evaluate_every: 10
regimes:
  along: model.width
  values: [16, 24, 32, 48, 64]
  budget: {rounds: 10}
  trials: 10
  predict: [256]
