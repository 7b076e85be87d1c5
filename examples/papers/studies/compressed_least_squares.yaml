# Least squares with full gradients, of which 5 % are sent: the line search with and without scaling. Nothing is tuned.
data: {name: Quadratic, clients: 1, dimension: 100, examples: 100, heterogeneity: 0.0}
partition: ByGroup
model: {name: Linear, bias: false}
local: {optimizer: {name: Armijo, lr: 0.1}, steps: 1, keep_state: true}
uplink: [{name: Feedback, compressor: {name: TopK, fraction: 0.05}}]
rounds: 200
evaluate_every: 10
study:
  seeds: 3
  variants:
    not scaled: {}
    scaled: {local.optimizer.scale: 0.1}
