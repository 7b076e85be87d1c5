# Gradient alignment: FedGA displaces each client by beta times its gradient's deviation from the mean before training.
#
#   raysim compare examples/non_iid/alignment.yaml                                     alignment.png
#   raysim compare examples/non_iid/alignment.yaml study.seeds=3 --folder runs/three   mean and spread
#
# Averaging K local steps of size lr rewards gradients that disagree; beta = lr (K - 1) / 2 is neutral, and a larger
# beta makes clients agree. So the mean cosine between the clients' gradients grows with beta, at the same round and at
# the same loss, and their variance falls.
#
# All variants share full batches and one learning rate, so they differ only in beta. It is the largest of 0.01, 0.03,
# 0.1 and 0.3 at which all three are stable. If only the loss counts, FedAvg does as well with a larger one (test loss
# after 100 rounds on another seed, 7: FedAvg 0.116 at 0.3, neutral 0.114 at 0.1).

data: Digits
partition: {name: LabelShards, clients: 20, labels_per_client: 2}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.03}, steps: 10, batch_size: null}
rounds: 100
evaluate_every: 2
probes: [GradientVariance]

study:
  variants:
    averaging (beta 0): {}
    beta 0.135 (neutral): {rule: {name: FedGA, beta: neutral}}
    beta 0.27 (twice neutral): {rule: {name: FedGA, beta: 0.27}}
  plot:
    - {metric: loss, against: round}
    - {metric: gradient_cosine, against: [round, loss]}
  columns: [gradient_cosine, gradient_variance]
