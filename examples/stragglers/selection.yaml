# Who should take part? 10 of 100 clients train in a round. Each has few of the classes, and the slowest take thirty
# times as long as the fastest.
#
#   raysim compare examples/stragglers/selection.yaml   selection.png
#
# To reach 93 %, uniform cohorts need 20 rounds and 6.0 simulated minutes. Power-of-choice needs the fewest rounds, 14,
# but waits for slow clients too: 4.3 minutes. Oort avoids them once it has tried them all: 2.9 minutes. Simply taking
# the first 10 of 13 is faster still, 1.8 minutes, at the price of half as many client updates again.
#
# Learning rate: for each variant the best of 0.03, 0.1, 0.3 and 0.6 by the time to 93 %, on seed 7. It was 0.3 for all.

data: Digits
partition: {name: Dirichlet, clients: 100, alpha: 0.1}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 16}
cohort: 10
rounds: 60
devices:
  step_seconds: 0.1
  speed: {name: Pareto, cap: 30}
  up: 5.0e+6
  down: 2.0e+7
  latency: 0.1

study:
  seeds: 5
  target: {accuracy: 0.93}
  variants:
    uniform: {}
    first 10 of 13: {cohort: 13, waiting: {name: FirstOf, count: 10}}
    power of choice: {selection: {name: PowerOfChoice, candidates: 20}}
    Oort: {selection: Oort}
  plot: {metric: loss, against: [round, sim_seconds]}
  columns: [bits_down]
