# Gossip: 32 clients with one or two digits each average with their neighbours only.
#
#   raysim compare examples/decentralised/gossip.yaml
#       run all variants (seconds each), print a table, draw gossip.png
#   raysim compare examples/decentralised/gossip.yaml --seeds 3
#       three seeds: mean and spread
#   raysim compare examples/decentralised/gossip.yaml rounds=50 --folder runs/short
#       override any field by its path
#
# A ring mixes slowly: the clients' models stay apart (consensus distance) and their mean lags behind. Averaging all
# models in every 8th round repairs most of it; a graph with log n neighbours, the exponential one, needs no repair.
#
# Learning rate: for each variant the best of 0.03, 0.1, 0.3, 0.5, 1 by the test loss after 200 rounds, on another seed
# (7). It was 0.5 for all four.

data: Digits
partition: {name: LabelShards, clients: 32, labels_per_client: 1}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.5}, steps: 4, batch_size: 16}
rounds: 204
probes: [Consensus]

study:
  variants:
    averaging: {rule: {name: Averaging, weighting: uniform}}
    exponential graph: {rule: {name: Gossip, topology: StaticExponential}}
    ring: {rule: {name: Gossip, topology: Ring}}
    ring, all averaged every 8: {rule: {name: Gossip, topology: Ring, period: 8}}     # Gossip-PGA
  plot:
    - {metric: loss, against: round}
    - {metric: consensus, against: round}
  columns: [consensus]
