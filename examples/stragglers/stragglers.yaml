# Stragglers: 20 of 100 clients train at any time, half of them more than twice as slow as the fastest, up to thirty
# times.
#
#   raysim compare examples/stragglers/stragglers.yaml   stragglers.png
#   raysim plot --clock runs/stragglers/FedBuff-0        timeline of the first rounds of that run
#
# A server that waits for all clients takes 7.7 simulated minutes to reach 95 %. One that takes the first 14 of 20, or
# those that arrive within 4 seconds, needs a quarter of that, and FedBuff, which never waits, a seventh. Per client
# update FedBuff is no worse here: on average the model changes twice between a client's start and its arrival.
#
# Learning rate: for each variant the best of 0.03, 0.1, 0.3 and 0.6 by the time to 95 %, on seed 7. It was 0.3 for all.

data: Digits
partition: {name: Dirichlet, clients: 100, alpha: 0.3}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 8}
cohort: 20
rounds: 60
evaluate_every: 2
devices:
  step_seconds: 0.1
  speed: {name: Pareto, cap: 30}
  up: 1.0e+6
  latency: 0.1

study:
  seeds: 2
  target: {accuracy: 0.95}
  variants:
    barrier: {}
    first 14 of 20: {waiting: {name: FirstOf, count: 14}, rounds: 120, evaluate_every: 4}
    deadline of 4 s: {waiting: {name: Deadline, seconds: 4}, rounds: 120, evaluate_every: 4}
    FedBuff: {rule: {name: FedBuff, buffer: 10}, rounds: 240, evaluate_every: 5}
    FedAsync: {rule: {name: FedAsync}, rounds: 2400, evaluate_every: 50}
  plot: {metric: loss, against: [sim_seconds, client_updates]}
