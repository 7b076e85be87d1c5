# Two levels: 50 clients in five groups. Links within a group are fast; a model takes about a second to reach the top.
#
#   raysim compare examples/decentralised/hierarchy.yaml   hierarchy.png
#
# Learning rate: for each variant the best of 0.1, 0.3 and 0.6 by the time to 95 %, on seed 7. It was 0.3 for all.

data: Digits
partition: {name: Dirichlet, clients: 50, alpha: 0.1, min_examples: 5}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 5, batch_size: 16}
rule: {name: Hierarchical, groups: 5, period: 1, up: 1.0e+5, down: 1.0e+6, latency: 0.1}
rounds: 96
evaluate_every: 4
devices: {step_seconds: 0.01, speed: {name: LogNormal, sigma: 0.3}, up: 1.0e+7, down: 1.0e+7, latency: 0.005}

study:
  seeds: 2
  target: {accuracy: 0.95}
  variants:
    period 1: {}
    period 4: {rule.period: 4}
    period 16: {rule.period: 16, evaluate_every: 16}
    period 4, signs: {rule.period: 4, rule.uplink: {name: Feedback, compressor: Sign}}
  plot: {metric: loss, against: [sim_seconds, top_bits_up]}
