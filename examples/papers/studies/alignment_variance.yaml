# The variance of the clients' gradients by FedGA's β, on the task of alignment_federated.yaml with the authors'
# learning rate. Nothing is tuned. β = 0 is FedAvg, and 0.025 the authors' choice.
data: {name: paper_tasks:Numbers, data: {name: MNIST, download: true}, each: 64, shrink: 4}
partition: {name: SortedMix, clients: 47}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.05, weight_decay: 0.001}, steps: 10}
rule: {name: FedGA, beta: 0.025}
probes: [GradientVariance]
cohort: 10
rounds: 600
evaluate_every: 20
study:
  seeds: 5
  variants:
    β = 0: {rule.beta: 0.0}
    β = 0.025: {}
    β = 0.05: {rule.beta: 0.05}
    β = 0.1: {rule.beta: 0.1}
  plot: {metric: gradient_variance}
