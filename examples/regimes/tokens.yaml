# The critical batch size in tokens, of data-parallel training and of DiLoCo, for a tiny transformer.
#
#   raysim regimes examples/regimes/tokens.yaml   seven minutes on one core
#
#   variant         m* in tokens (95 %)   steps with 256 tokens each   with 1,024   noise scale in tokens
#   data-parallel   145 (49 to 355)       78                           56           378
#   DiLoCo          163 (80 to 284)       111                          70           362
#
# The intervals overlap, so two seeds do not show that the methods differ. These sizes hold only for this model and
# this easy target. For DiLoCo, the grid varies the clients' rate; `over: [local.optimizer.lr, rule.lr]` tunes both.
#
# It needs Tiny Shakespeare as tinyshakespeare.txt: data/tinyshakespeare/input.txt in github.com/karpathy/char-rnn.
data: {name: Text, path: tinyshakespeare.txt, length: 16, test_fraction: 0.005}
partition: {name: IID, clients: 1}
model: {name: Transformer, width: 32, layers: 1, heads: 2}
local: {optimizer: {name: AdamW, lr: 0.005}, steps: 10, batch_size: 4, keep_state: true}

regimes:
  values: [4, 8, 16, 32, 64]
  target: 2.7
  steps: {log_grid: [0.5, 2, 3]}
  seeds: 2
  variants:
    data-parallel: {}
    DiLoCo: {partition.clients: 2, rule: {name: DiLoCo, lr: 0.7, momentum: 0.5}}
