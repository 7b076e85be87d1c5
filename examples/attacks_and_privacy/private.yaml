# The cost of privacy: 2,000 clients with 14 examples each, 200 per round, with clipped and noised updates.
# The examples are shifted copies of 1,437 digits, so that most digits are held by about twenty clients and hiding one
# of them costs little; with data that only one client has it costs more.
#
#   pip install dp-accounting                            (without it the runs are the same, and epsilon is left out)
#   raysim compare examples/attacks_and_privacy/private.yaml
#       draws private.png
#   raysim compare examples/attacks_and_privacy/private.yaml cohort=500 --folder runs/five
#       larger cohorts: less noise in a mean
#
# With noise at the server, its models are (epsilon, delta)-private for each client: the guarantee of DP-FedAvg, which
# needs a trusted server. Noise at the clients needs no such trust, but each row carries as much noise as the whole mean
# did. S is the length to which updates are clipped; Adaptive follows their median.
#
# S from 0.3 and 1, learning rate from 0.1 and 0.3 by the test loss after 100 rounds, on seed 7; delta is 1e-4.

data: {name: Digits, copies: 20}
partition: {name: IID, clients: 2000}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.3}, epochs: 2, batch_size: 7}
rule: {name: Averaging, weighting: uniform}
cohort: 200
rounds: 100
evaluate_every: 2

study:
  variants:
    no privacy: {}
    z = 1: {uplink: [{name: GaussianMechanism, noise_multiplier: 1, clip: {name: Clip, norm: 1}, delta: 1.0e-4}]}
    z = 2: {uplink: [{name: GaussianMechanism, noise_multiplier: 2, clip: {name: Clip, norm: 1}, delta: 1.0e-4}]}
    z = 4: {uplink: [{name: GaussianMechanism, noise_multiplier: 4, clip: {name: Clip, norm: 1}, delta: 1.0e-4}]}
    z = 2, adaptive:
      uplink:
        - name: GaussianMechanism
          noise_multiplier: 2
          clip: {name: AdaptiveClip, initial: 1, noise: 10}
          delta: 1.0e-4
    z = 2, at clients:
      local.optimizer.lr: 0.1
      uplink: [{name: GaussianMechanism, noise_multiplier: 2, clip: {name: Clip, norm: 0.3}, delta: 1.0e-4, at: client}]
  plot: {metric: accuracy, against: [round, epsilon]}
  columns: [epsilon]
