"""MaSS, Nesterov's momentum with a compensation term, accelerates SGD where Nesterov's momentum alone does not.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395

First, least squares in two dimensions, with batches of one example and the theory's step size for all methods.
Second, a small network on digits, with batches of 64. There each method uses its best step size by the training
loss.

Result: On the network MaSS tolerates twice the step size of Nesterov's momentum, but is no faster once both are
tuned. This network fits all digits within a few epochs; the authors train a ResNet-32 for 300, as the experiments
[at full scale](#at-full-scale) do.
"""

import math
from dataclasses import replace

from raysim.tuning.papers import Claim, Paper, best, curves, final, reached

import raysim as rs

METHODS = {"SGD": (0, 0), "Nesterov": (1, 0), "MaSS": (1, 1)}  # momentum, and compensation
SCALES = 1.0, 1 / 8  # of the two coordinates, so that
L1, CONDITION, KAPPA = 6.0, 6 * 8**2, 6.0  # are the constants of theory


def experiments(size):
    one = {"partition": rs.partitions.IID(clients=1)}
    linear = rs.Simulation(
        data=rs.data.ComponentDecoupled(SCALES),
        model=rs.models.Linear(bias=False),
        local=rs.Local(rs.optimizers.SGD(1 / L1), steps=20, batch_size=1, keep_state=True),
        rounds=60,
        **one,
    )
    network = rs.Simulation(
        data=rs.data.CIFAR10(str(size.data)) if size.data else rs.data.Digits(),
        model=size.pick(rs.models.MLP((32,)), rs.models.MLP((32,)), rs.models.ResNet()),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=size.pick(22, 22, 781), batch_size=64, keep_state=True),
        rounds=size.pick(20, 20, 150),
        evaluate_every=5,
        **one,
    )
    theory, steps = 1 / math.sqrt(CONDITION * KAPPA), (0.1, 0.14, 0.2, 0.28, 0.4, 0.57, 0.8)
    found = {f"{name} on least squares": by(name, linear, 1 / L1, theory, KAPPA) for name in METHODS}
    return found | {f"{name}, {lr:g}": by(name, network, lr, 0.05, 2) for name in METHODS for lr in steps}


def by(name, simulation, lr, alpha, kappa):
    """An experiment with one of the methods, whose coefficients the paper writes as alpha and kappa."""
    momentum, compensation = METHODS[name]
    optimizer = rs.optimizers.MaSS(
        lr,
        momentum=momentum * (1 - alpha) / (1 + alpha),
        secondary=compensation * (1 - 1 / kappa) / (1 + alpha),
    )
    return simulation.replaced(local=replace(simulation.local, optimizer=optimizer))


def growth(runs):
    run = runs["Nesterov on least squares"]
    return final(run) / run["loss"].iloc[0]


def time_over_sgds(runs):
    """To a tenth of SGD's loss after 40 steps: by then the fast coordinate has converged, and the slow one is left."""
    mass, sgd = (runs[f"{name} on least squares"] for name in ("MaSS", "SGD"))
    target = {"loss": sgd["loss"].iloc[2] / 10}
    return reached(mass, target) / reached(sgd, target)


def loss(runs, method):
    return final(runs[best(runs, f"{method}, ")], "train_loss")


def drawn(seeds):
    figure = curves(seeds, [("loss", "round")], [f"{name} on least squares" for name in METHODS])
    figure.axes[0].set_ylim(1e-15, 1e5)
    figure.axes[0].set_xlabel("rounds of 20 steps")
    return figure


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim("Least squares: Nesterov's momentum diverges", "final loss / initial loss", growth, above=1),
        Claim(
            "Least squares: MaSS is faster than SGD",
            "steps to the same loss, MaSS / SGD",
            time_over_sgds,
            below=1,
        ),
        Claim(
            "Network: MaSS is faster than SGD",
            "training loss, MaSS / SGD",
            lambda runs: loss(runs, "MaSS") / loss(runs, "SGD"),
            below=1,
        ),
        Claim(
            "Network: MaSS is faster than Nesterov's momentum",
            "log₂ of training loss, MaSS / Nesterov",  # a mean of noisy ratios would exceed 1 for equal methods
            lambda runs: math.log2(loss(runs, "MaSS") / loss(runs, "Nesterov")),
            below=0,
        ),
    ),
    draws=drawn,
    seeds=lambda size: 5 if size.data else 40,  # fixed before any result was known
    summary="MaSS beats SGD, and converges where Nesterov's momentum diverges. On a small network it does not "
    "beat Nesterov's.",
)
