# Batch normalisation under label skew: 12 clients, each with mostly two or three digits.
#
#   raysim compare examples/non_iid/batch_norm.yaml                                  batch_norm.png
#   raysim compare examples/non_iid/batch_norm.yaml data=MNIST --folder runs/mnist   on MNIST, if you have its files
#
# After 20 rounds: 79 % without normalisation, 96 % with batch normalisation, whether its layers are averaged or stay
# with the clients (FedBN, designed for feature shift, not label skew), and 92 % with group normalisation. The execution
# backend is set because small networks run faster in torch as a stack.

data: Digits
partition: {name: Dirichlet, clients: 12, alpha: 0.1, min_examples: 10}
model: {name: CNN, channels: [8, 16], hidden: 32, norm: batch}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 6, batch_size: 16}
rounds: 20
evaluate_every: 2
execution: {backend: stacked}
evaluation: {test: 0.3, models: [server, own]}

study:
  variants:
    none: {model.norm: none}
    batch norm: {}
    FedBN: {keep: ["norm*"]}
    group norm: {model.norm: group}
  plot:
    - {metric: accuracy, against: round}
    - {metric: client_accuracy_mean, against: round}
    - {metric: client_accuracy_worst, against: round}
  columns: [client_accuracy_mean, client_accuracy_worst]
