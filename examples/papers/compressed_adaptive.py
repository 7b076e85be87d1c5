"""Compressed SGD can find its step sizes by a line search, if it scales the steps down.

Subramaniam, Magesh and Veeravalli, Adaptive Step-Size Methods for Compressed SGD, 2022,
https://arxiv.org/abs/2207.10046

Workers send the largest 1, 5 or 10 % of each update, and keep the rest for later. The step size is constant, or
found by Armijo's line search, with or without scaling. The tasks are least squares with full gradients (scale: twice
the share sent), and a small network on digits with one or four workers (scale: 0.3). Least squares counts the share
least favourable to the claim, and the network the geometric mean of all settings.

Result: The network does best with a constant step size, and worst with scaling. A likely cause is that on small
batches the search already finds steps short enough to be stable.
"""

import functools
import math
from dataclasses import dataclass, replace

from raysim.tuning.papers import Claim, Paper, best, curves, final

import raysim as rs
from raysim.parts import Data

SHARES = 0.01, 0.05, 0.1  # of the numbers are sent


@dataclass(frozen=True)
class First(Data):
    """The first examples of a data set, to train on, and some of them to measure the training loss on."""

    data: Data
    examples: int
    measured: int

    def load(self):
        return first(self)


@functools.cache
def first(part):
    whole = part.data.load()
    x, y = whole.x_train[: part.examples].copy(), whole.y_train[: part.examples]
    return replace(whole, x_train=x, y_train=y, x_test=x[: part.measured], y_test=y[: part.measured])


def experiments(size):
    found = {}
    linear = rs.Simulation(
        data=rs.data.Quadratic(clients=1, dimension=100, examples=100, heterogeneity=0.0),
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(bias=False),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=None, keep_state=True),
        evaluate_every=10,
    )
    for share in size.pick(SHARES[1:], SHARES, SHARES):
        as_much_sent, constant = linear.replaced(rounds=round(10 / share)), (0.03, 0.05, 0.1, 0.2, 0.3, 0.4)
        found |= methods("least squares", as_much_sent, share, scale=2 * share, constant=constant)
    for name, network in networks(size).items():
        for share in size.pick(SHARES[1:2], SHARES, SHARES):
            constant = (0.1,) if size.data else (0.1, 0.2, 0.4, 0.8)
            found |= methods(name, network, share, scale=0.3, constant=constant)
    left_out = (
        size.name == "usual" and size.data
    )  # so that all of it takes less than half an hour on two cores
    return {
        label: run
        for label, run in found.items()
        if not (left_out and "on 4" in label and "no scaling" in label)
    }


def methods(name, simulation, share, scale, constant):
    """The search with its steps as they are or scaled, and constant step sizes, where only a share is sent."""
    steps = {"no scaling": rs.optimizers.Armijo(lr=0.1), "scaled": rs.optimizers.Armijo(lr=0.1, scale=scale)}
    steps |= {f"constant {lr:g}": rs.optimizers.SGD(lr) for lr in constant}
    uplink = (rs.compressors.Feedback(rs.compressors.TopK(share)),)
    return {
        f"{name}, {share:.0%} sent, {step}": simulation.replaced(
            local=replace(simulation.local, optimizer=optimizer), uplink=uplink
        )
        for step, optimizer in steps.items()
    }


def networks(size):
    """On one worker, and on four that see as many examples together."""
    if size.data is None:
        tasks = {"MLP": (First(rs.data.Digits(), 1437, 1437), rs.models.MLP((32,)))}
        seen = size.pick(2000, 6400, 6400)
    else:
        tasks, seen = photographs(size), size.pick(64, 2048, 50_000 * 25)
    return {
        f"{name} on {workers}": rs.Simulation(
            data=data,
            partition=rs.partitions.IID(clients=workers),
            model=model,
            local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=batch, keep_state=True),
            rounds=seen // (workers * batch),
            evaluate_every=1000,
        )
        for name, (data, model) in tasks.items()
        for workers, batch in ((1, 32), (4, 16))[: size.pick(1, 2, 2)]
    }


def photographs(size):
    """Networks and their images, if --data names a folder with CIFAR.

    At the usual scale, a ResNet-18 whose first layer has stride 2 and a narrow DenseNet see 2,048 images once. The
    only constant step size is 0.1, and the unscaled search is left out on four workers. With one seed, which decides
    nothing, the scaled search ends at 0.86 times the loss of the unscaled one, and 0.94 times that of the constant.

    With --scale paper, a ResNet-18, a ResNet-34 and a DenseNet learn all of CIFAR-10 and CIFAR-100, as in the paper.
    Chosen here are the DenseNet's 121 layers, 25 epochs, batches of 32 or four times 16, group normalisation and the
    constant step size 0.1.
    """
    some = lambda data: First(size.images(data), *size.pick((64, 32), (2048, 256), (50_000, 5000)))
    if size.name != "full":
        models = {"ResNet-18": rs.models.ResNet(stride=2), "DenseNet": rs.models.DenseNet()}
        return {name: (some(rs.data.CIFAR10), model) for name, model in models.items()}
    models = {
        "ResNet-18": rs.models.ResNet(),
        "ResNet-34": rs.models.ResNet(depth=34),
        "DenseNet": rs.models.DenseNet121(),
    }
    return {
        f"{name} for {data.__name__}": (some(data), model)
        for data in (rs.data.CIFAR10, rs.data.CIFAR100)
        for name, model in models.items()
    }


def growth(runs, step):
    """Last loss over the first on least squares, for each share."""
    labels = [label for label in runs if label.startswith("least squares") and label.endswith(step)]
    return [final(runs[label]) / runs[label]["loss"].iloc[0] for label in labels]


def ratios(runs, step, other, least_squares):
    """Last loss with one kind of steps over that with the best of another, for each share of one kind of problem."""
    scaled = [label for label in runs if label.endswith("scaled")]
    settings = [s.removesuffix("scaled") for s in scaled if s.startswith("least squares") == least_squares]
    return [
        final(runs[s + step]) / final(runs[best(runs, s + other, "loss")])
        for s in settings
        if s + step in runs
    ]


def on_average(factors):
    return math.exp(sum(map(math.log, factors)) / len(factors))


def drawn(seeds):
    name = "least squares, 5% sent, "
    labels = [name + "no scaling", name + "scaled", best(seeds[0], name + "constant", "loss")]
    figure = curves(seeds, [("loss", "round")], labels)
    figure.axes[0].set_ylim(1e-12, 1e3)
    return figure


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Least squares: the unscaled search diverges",
            "final loss / initial loss",
            lambda runs: min(growth(runs, "no scaling")),
            above=1,
        ),
        Claim(
            "Least squares: the scaled search converges",
            "final loss / initial loss",
            lambda runs: max(growth(runs, "scaled")),
            below=0.01,
        ),
        Claim(
            "Least squares: it beats the best constant step size",
            "final loss, scaled / constant",
            lambda runs: max(ratios(runs, "scaled", "constant", least_squares=True)),
            below=1,
        ),
        Claim(
            "Network: scaling improves the search",
            "training loss, unscaled / scaled",
            lambda runs: on_average(ratios(runs, "no scaling", "scaled", least_squares=False)),
            above=1,
        ),
        Claim(
            "Network: the scaled search beats the best constant step size",
            "training loss, scaled / constant",
            lambda runs: on_average(ratios(runs, "scaled", "constant", least_squares=False)),
            below=1,
        ),
    ),
    draws=drawn,
    seeds=lambda size: 5 if size.data else 20,  # fixed before any result was known
    summary="A scaled line search is best for compressed SGD on least squares, but slows small networks down.",
)
