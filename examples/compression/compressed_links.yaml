# Time saved by compression: 16 clients on uplinks of about 100 kbit/s, where a full update takes 1.5 seconds.
#
#   raysim compare examples/compression/compressed_links.yaml
#       draws compressed_links.png
#   raysim compare examples/compression/compressed_links.yaml devices.latency=1 --folder runs/latency
#       high latency
#
# To reach 95 %, signs take a tenth of the time of full updates. Top-k sends even less but is no faster: the rest of a
# round is latency and computation, and it needs more rounds. With a latency of a second signs save half of the time,
# top-k a sixth.
#
# Learning rate: for each variant the best of 0.1, 0.3, 0.6 and 1 by the time to 95 %, on seed 7. It was 0.6 for all.

data: Digits
partition: {name: Dirichlet, clients: 16, alpha: 0.5, min_examples: 10}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.6}, steps: 5, batch_size: 16}
rounds: 100
evaluate_every: 2
devices:
  step_seconds: 0.01
  up: {name: LogNormal, median: 1.0e+5, sigma: 0.5}
  down: 1.0e+7
  latency: 0.05

study:
  seeds: 2
  target: {accuracy: 0.95}
  variants:
    in full: {}
    PowerSGD, rank 2: {uplink: [{name: Feedback, compressor: {name: PowerSGD, rank: 2}}]}
    sign, feedback: {uplink: [{name: Feedback, compressor: Sign}]}
    top-k 1 %, feedback: {uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.01}}]}
  plot: {metric: loss, against: [sim_seconds, bits_up]}
