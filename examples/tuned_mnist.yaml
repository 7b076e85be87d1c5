# Five methods on MNIST with 1,000 clients of skewed labels, each tuned, and compared at equal bits sent by clients.
# SCAFFOLD and FedGA send twice as much in a round, so they get half the rounds.
#
#   raysim compare examples/tuned_mnist.yaml
data: {name: MNIST, download: true}
partition: {name: Dirichlet, clients: 1000, alpha: 0.3}
model: {name: MLP, hidden: [64]}
local: {optimizer: {name: SGD, lr: 0.1}, epochs: 1, batch_size: 20}
cohort: 100
rounds: 100
evaluate_every: 5
study:
  variants:
    FedAvg: {}
    FedAvgM: {rule: FedAvgM}
    SCAFFOLD: {rule: SCAFFOLD}
    FedAdam: {rule: FedAdam}
    FedGA: {rule: FedGA}
  budget: {bits_up: 1.0e+10}
  tune: {recheck: 2}   # one search for each method, and one look; `tune: true` goes on while the answer is open
  plot: [{metric: accuracy, against: bits_up}, {metric: loss, against: bits_up}]
