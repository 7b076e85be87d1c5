"""Rounds that FedAvg needs to reach 97 % on MNIST with two hidden layers.

McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks from Decentralized
Data, 2017, https://arxiv.org/abs/1602.05629, table 1, as quoted by others.

Ten of 100 clients train in each round, for one epoch in batches of 10. They hold random images (IID), or two digits
each. Both hidden layers have 200 neurons, and pixels are divided by 255. As in the paper, learning rates are a factor
of 10^(1/3) apart, the best one counts, and so does the first round that reaches 97 %. The other rows vary the set-up.

Result: Initial weights and rarer tests do not explain the difference. Only a smaller learning rate gives the published
rounds, but the paper reports a search over learning rates. All runs take 17 minutes of one core.
"""

from raysim.tuning.papers import Claim, Paper, curves, reached
from torch import nn

import raysim as rs

TARGET = {"accuracy": 0.97}
PARTITIONS = {"IID": rs.partitions.IID(clients=100), "two digits": rs.partitions.LabelShards(clients=100)}
PUBLISHED = {"IID": 87, "two digits": 664}
STEPS = {"IID": (0.046, 0.1, 0.215, 0.464), "two digits": (0.046, 0.1, 0.215)}
CHANGES = "step 0.046", "step 0.1", "step 0.1, weights of deviation 0.1", "step 0.1, tested every 20 rounds"


def normal_weights():
    """The same layers with weights from a truncated normal distribution, in place of PyTorch's smaller ones."""
    layers = nn.Linear(784, 200), nn.Linear(200, 200), nn.Linear(200, 10)
    for layer in layers:
        nn.init.trunc_normal_(layer.weight, std=0.1, a=-0.2, b=0.2)
        nn.init.constant_(layer.bias, 0.1)
    return nn.Sequential(nn.Flatten(), layers[0], nn.ReLU(), layers[1], nn.ReLU(), layers[2])


def experiments(size):
    found = {}
    for name, partition in PARTITIONS.items():
        for lr in STEPS[name]:
            found[f"{name}, step {lr:g}"] = rs.Simulation(
                data=size.images(rs.data.MNIST, normalize=False),
                partition=partition,
                model=rs.models.MLP(hidden=(200, 200)),
                local=rs.Local(rs.optimizers.SGD(lr), epochs=1, batch_size=10),
                cohort=10,
                rounds=size.pick(2, 1000, 1000),
                stop=(rs.Stop(target=TARGET),),
            )
        usual = found[f"{name}, step 0.1"]
        found[f"{name}, {CHANGES[2]}"] = usual.replaced(model=normal_weights)
        found[f"{name}, {CHANGES[3]}"] = usual.replaced(evaluate_every=20)
    return found


def rows(name):
    fewest = lambda settings: lambda runs: min(reached(runs[f"{name}, {s}"], TARGET) for s in settings)
    choices = {"best learning rate": [f"step {lr:g}" for lr in STEPS[name]]} | {c: [c] for c in CHANGES}
    for text, settings in choices.items():
        yield Claim(f"{name}, {text}", "rounds", fewest(settings), published=PUBLISHED[name])


def drawn(seeds):
    labels = [f"{name}, {change}" for name in PARTITIONS for change in CHANGES[:2]]
    figure = curves(seeds[:1], [("accuracy", "round")], labels)
    figure.axes[0].set_ylim(85, 98)
    return figure


paper = Paper(
    __doc__,
    experiments,
    (*rows("IID"), *rows("two digits")),
    drawn,
    seeds=3,
    summary="FedAvg on MNIST needs less than half the published rounds with an MLP, so that table is not reproduced.",
)
