# Gossip with a straggler: one of 32 workers is ten times slower. Each worker holds one or two digits.
#
#   raysim compare examples/stragglers/gossip_time.yaml   gossip_time.png
#
# A synchronous round takes as long as the slow worker, on any graph: it holds up its neighbours first, and within a few
# rounds all workers. AD-PSGD never waits: on the same ring it reaches 90 % seven times faster, with nearly as many
# updates, and as fast as averaging through a server.
#
# Learning rate: for each variant the best of 0.1, 0.3, 0.6 and 1 by the time to 90 %, on seed 7. It was 0.3 for all.

data: Digits
partition: {name: LabelShards, clients: 32, labels_per_client: 1}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 4, batch_size: 16}
rounds: 120
devices:
  step_seconds: 0.01
  speed: {name: Chosen, clients: [5], value: 0.1}
  up: 1.0e+8
  latency: 0.01

study:
  seeds: 2
  target: {accuracy: 0.9}
  variants:
    averaging: {rule: {name: Averaging, weighting: uniform}}
    exponential graph: {rule: {name: Gossip, topology: StaticExponential}}
    ring: {rule: {name: Gossip, topology: Ring}}
    ring, all averaged every 8: {rule: {name: Gossip, topology: Ring, period: 8}}
    AD-PSGD on the ring: {rule: {name: ADPSGD, topology: Ring}, rounds: 12800, evaluate_every: 128}
  plot: {metric: loss, against: [sim_seconds]}
