# Majority votes under attack: 20 clients with about one digit each send a sign per coordinate, and some are Byzantine.
#
#   raysim compare examples/attacks_and_privacy/votes_under_attack.yaml
#       draws votes_under_attack.png
#   raysim compare examples/attacks_and_privacy/votes_under_attack.yaml seed=3 --folder runs/three
#       other data and other attackers
#
# A Byzantine client knows the mean of the honest gradients and votes against it. A plain sign counts how many gradients
# are positive, not how large they are: with such heterogeneous clients the margin of a vote is thin, and a fifth of
# them can overturn it. A stochastic sign is +1 with probability (1 + g/b)/2, so votes reflect the size of a gradient;
# b = 0.1 is above most of them. The price is noise, which is why b must not be too large either.
#
# Learning rate 0.01, the best of 0.0003, 0.001, 0.003 and 0.01 by the test loss after 300 rounds for all variants
# without Byzantine clients, on seed 7, where b was tried from 0.003 to 0.3.

data: Digits
partition: {name: LabelShards, clients: 20, labels_per_client: 1}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 16}
rule: {name: MajorityVote, lr: 0.01, vote: {name: Sign, scale: none}, ties: random}
rounds: 300
evaluate_every: 10

study:
  seeds: 2
  variants:
    sign, nobody hostile: {}
    sign, 20 % hostile: {uplink: [{name: InnerProduct, hostile: 0.2, scale: 1.0}]}
    b = 0.03, nobody hostile: {rule.vote: {name: StochasticSign, bound: 0.03}}
    b = 0.03, 20 % hostile:
      rule.vote: {name: StochasticSign, bound: 0.03}
      uplink: [{name: InnerProduct, hostile: 0.2, scale: 1.0}]
    b = 0.1, nobody hostile: {rule.vote: {name: StochasticSign, bound: 0.1}}
    b = 0.1, 20 % hostile:
      rule.vote: {name: StochasticSign, bound: 0.1}
      uplink: [{name: InnerProduct, hostile: 0.2, scale: 1.0}]
  plot: {metric: accuracy, against: round}
