"""Aligning the gradients of clients, or of parts of a large batch, improves test accuracy on CIFAR-10.

Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
https://arxiv.org/abs/2106.13897

A convolutional network with the layers of the authors' code learns CIFAR-10. Ten clients hold the 5,000 photographs of
one class each and take 10 local steps on all of them, in 2,001 rounds with weight decay 0.001. Then the photographs are
split at random, and there is no weight decay: large batches are all of them, and small ones a tenth. Chosen here are
the step sizes and β, around those of the authors' examples; each method uses its best ones by the training loss.
"""

from raysim.tuning.papers import Claim, Paper, best, curves, final
from torch import nn

import raysim as rs

OTHERS = {
    "FedAvg": (rs.rules.FedAvg(),),
    "FedProx": tuple(rs.rules.FedProx(mu=mu) for mu in (0.01, 0.1, 1.0)),
    "SCAFFOLD": (rs.rules.Scaffold(),),
}
FEDGA = tuple(rs.rules.FedGA(beta=beta) for beta in (0.025, 0.1, 0.4))


def network():
    """Two convolutions and three linear layers."""
    convolutions = (
        nn.Conv2d(3, 6, 5),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Conv2d(6, 16, 5),
        nn.ReLU(),
        nn.MaxPool2d(2),
    )
    linear = nn.Linear(400, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, 10)
    return nn.Sequential(*convolutions, nn.Flatten(), *linear)


def experiments(size):
    clients = rs.Simulation(
        data=size.images(rs.data.CIFAR10),
        partition=rs.partitions.LabelShards(clients=10, labels_per_client=1),
        model=network,
        local=rs.Local(rs.optimizers.SGD(0.1), steps=10),
        rounds=2001,
        evaluate_every=10,
    )
    large = clients.replaced(partition=rs.partitions.IID(clients=10))
    small = clients.replaced(partition=rs.partitions.IID(clients=1))
    found = {}
    for lr in (0.05, 0.1, 0.2):
        ten = rs.Local(rs.optimizers.SGD(lr, weight_decay=0.001), steps=10)
        plain = rs.optimizers.SGD(lr)  # as GradAlign needs it
        one, tenths = rs.Local(plain, steps=1), rs.Local(plain, steps=10, batch_size=5000)
        for method, rules in {**OTHERS, "FedGA": FEDGA}.items():
            for i, rule in enumerate(rules):
                found[f"{method}, {lr:g}, {i}"] = clients.replaced(rule=rule, local=ten)
        found[f"small batches, {lr:g}"] = small.replaced(local=tenths)
        found[f"large batches, {lr:g}"] = large.replaced(local=one)
        found[f"GradAlign, {lr:g}"] = large.replaced(local=one, rule=rs.rules.GradAlign(beta=lr / 2))
    return found


def ahead(one, other):
    """How far the test accuracy of a method is above that of another."""
    return lambda runs: accuracy(runs, one) - accuracy(runs, other)


def accuracy(runs, method):
    like = "large batches" if method == "GradAlign" else method  # whose training loss is not known
    return final(runs[best(runs, f"{like},").replace(like, method)], "accuracy")


paper = Paper(
    __doc__,
    experiments,
    claims=(
        *(
            Claim(
                f"FedGA beats {other}",
                f"accuracy, FedGA − {other}",
                ahead("FedGA", other),
                above=0,
            )
            for other in OTHERS
        ),
        Claim(
            "Large batches learn worse than small ones",
            "accuracy, small − large",
            ahead("small batches", "large batches"),
            above=0,
        ),
        Claim(
            "GradAlign improves large batches",
            "accuracy, GradAlign − large",
            ahead("GradAlign", "large batches"),
            above=0,
        ),
    ),
    draws=lambda seeds: curves(
        seeds, [("accuracy", "round")], [best(seeds[0], f"{method},") for method in (*OTHERS, "FedGA")]
    ),
    seeds=3,
)
