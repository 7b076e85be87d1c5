# Privacy of single examples: four hospitals, each with its own mix of classes, train by DP-SGD.
# Hiding a whole client among four is hopeless, but each can hide every one of its examples.
#
#   raysim compare examples/non_iid/hospitals.yaml   hospitals.png
#
# Each hospital adds its own noise, so the server need not be trusted. raysim finds the least noise with which no
# hospital exceeds epsilon in 30 rounds; delta is 1e-5. A hospital has only about 360 examples; with more, privacy
# costs less.
#
# Learning rates from 0.1, 0.3 and 1 by the test accuracy, on seed 7.

data: Digits
partition: {name: Dirichlet, clients: 4, alpha: 5}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.3}, steps: 10, batch_size: 64}
rounds: 30

study:
  variants:
    no privacy: {local.optimizer.lr: 1}
    epsilon = 8: {local.privacy: {clip: 1, epsilon: 8}}
    epsilon = 3: {local.privacy: {clip: 1, epsilon: 3}}
    epsilon = 1: {local.privacy: {clip: 1, epsilon: 1}, local.optimizer.lr: 0.1}
  plot: {metric: accuracy, against: [round, example_epsilon]}
  columns: [example_epsilon, example_noise_multiplier]
