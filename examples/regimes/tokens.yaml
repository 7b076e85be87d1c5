# The critical batch size in tokens, of data-parallel training and of DiLoCo, for a tiny transformer.
#
#   raysim regimes examples/regimes/tokens.yaml   six minutes on one core
#
#   variant         m* in tokens (95 %)   steps with 256 tokens each   with 1,024   noise scale in tokens
#   data-parallel   146 (49 to 361)       78                           56           378
#   DiLoCo          253 (78 to 631)       123                          79           347
#
# The intervals overlap, so two seeds do not show that the methods differ. These sizes hold only for this model and
# this easy target. For DiLoCo, the grid varies the clients' rate; `over: [local.optimizer.lr, rule.lr]` tunes both.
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
