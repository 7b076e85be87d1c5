# A sweep: which learning rate, and how many local steps per communication round?
#
#   raysim sweep examples/sweeps/sweep.yaml
#       21 configurations, three seeds each; table and figure
#   raysim sweep --resume runs/sweeps/sweep
#       resume it after Ctrl-C or a power cut
#   raysim run runs/sweeps/sweep/best.yaml
#       the best experiment, ready to run
#   raysim sweep examples/sweeps/sweep.yaml sweep.scheduler=asha --folder runs/sweeps/asha
#       drop bad ones early (Ray Tune)
#
# Runs with the same number of local steps train as one stack in this process. With more local steps the same 30 rounds
# get further and a small learning rate is good enough; a learning rate of 1.6 is too large for all of them.
#
# Spaces: {grid: [...]}, {log_grid: [low, high, number]}, {choice: [...]}, {uniform: [low, high]},
# {log_uniform: [low, high]}; the last three are drawn, `samples` times. Any dotted field can be varied, plug-ins too:
# rule: [Averaging, {name: FedProx, mu: 0.1}].

data: Digits
partition: {name: Dirichlet, clients: 8, alpha: 0.3}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD}, steps: 4, batch_size: 16}
rounds: 30
evaluate_every: 5

sweep:
  over:
    local.optimizer.lr: [0.01, 0.03, 0.1, 0.2, 0.4, 0.8, 1.6]
    local.steps: [1, 4, 16]
  metric: accuracy
  seeds: 3
