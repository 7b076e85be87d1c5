"""Local SGD trains wide, deep ReLU networks at a linear rate, although ReLU is not smooth.

Deng, Kamani and Mahdavi, Local SGD Optimizes Overparameterized Neural Networks in Polynomial Time, 2022,
https://arxiv.org/abs/2107.10868

Ten clients with one or two labels each memorise 100 random points. Networks have 32 to 512 neurons a layer, and step
sizes proportional to 1 / width. Let D be the distance between a client's gradients at its own model and at the
averaged model, Δ the squared distance between these models, and L the loss. The theory bounds D² by aΔ + bL, where b
comes from the kinks of ReLU. Here a and b are fitted to runs with 1, 3 and 10 local steps.

Result: The first ratio would be 1 for exponential decay and 0.58 for a power law. On 100 digits, some of which are
very similar, it is only about 0.7. The bound fits narrow networks less well: with 32 neurons it leaves a fifth of
D² unexplained. The factor a grows faster than the width.
"""

from dataclasses import dataclass

import numpy as np
import pandas as pd
from raysim.tuning.papers import Claim, Paper, curves, slope
from torch.nn import functional as F

import raysim as rs
from raysim.data.sphere import OneHotError
from raysim.parts import Data, Dataset, streams


@dataclass(frozen=True)
class RandomPoints(Data):
    """Points of the unit sphere with random labels, to be learnt by heart: they are the test set too."""

    examples: int = 100
    dimension: int = 50

    def load(self):
        x = F.normalize(streams.normal(streams.key(0, "points"), self.examples, self.dimension)).numpy()
        y = streams.integers(streams.key(0, "labels"), 10, self.examples).numpy()
        return Dataset(x, y, x, y, loss=OneHotError(), outputs=10)


def trained(width, depth, steps, step_size, **others):
    return rs.Simulation(
        data=RandomPoints(),
        partition=rs.partitions.LabelShards(clients=10, labels_per_client=1),
        model=rs.models.DeepReLU(width, depth),
        local=rs.Local(rs.optimizers.SGD(step_size / width), steps=steps, batch_size=None),
        **others,
    )


def experiments(size):
    rounds = size.pick(150, 300, 3000)
    probes = (rs.probes.GradientDeviation(),)
    return {
        f"{depth} hidden layers": trained(128, depth, 5, 5.0, rounds=rounds, evaluate_every=rounds // 30)
        for depth in (2, 4)
    } | {
        f"{width} neurons, {steps} local steps": trained(
            width, 2, steps, 1.0, rounds=30, evaluate_every=3, probes=probes
        )
        for width in size.pick((32, 128), (32, 128, 512), (32, 128, 512, 2048))
        for steps in (1, 3, 10)
    }


def slowdown(run):
    """How fast the logarithm of the loss falls in the last third of the rounds, over that in the second third."""
    at = run["round"].iloc[-1] * np.array([1 / 3, 2 / 3, 1])
    first, second, last = np.log(np.interp(at, run["round"], run["loss"]))
    return (last - second) / (second - first)


def by_width(runs):
    """The runs of each width, one for each number of local steps."""
    found = {}
    for label, run in runs.items():
        if "neurons" in label:
            found.setdefault(int(label.split()[0]), []).append(run)
    return found


def fits(runs):
    return {width: rs.probes.GradientDeviation.fit(pd.concat(same)) for width, same in by_width(runs).items()}


def deviation_exponent(runs):
    last = {width: same[-1]["deviation_relative"].iloc[-1] for width, same in by_width(runs).items()}
    return slope(list(last), list(last.values()))


def kinks_exponent(runs):
    b = {width: fit.b / width for width, fit in fits(runs).items()}
    return slope(list(b), list(b.values()))


def figure(seeds):
    drawn = curves(seeds, [("loss", "round")], [label for label in seeds[0] if "layers" in label])
    drawn.axes[0].set_ylabel("training loss")
    return drawn


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "The training loss falls exponentially",
            "rate of decay, last third of the run / second third",
            lambda runs: min(slowdown(run) for label, run in runs.items() if "layers" in label),
            above=0.8,
        ),
        Claim(
            "Local and global gradients are closer in wider networks",
            "exponent of the width in their relative distance",
            deviation_exponent,
            below=0,
        ),
        Claim(
            "D² follows aΔ + bL",
            "unexplained share of D² in the widest network",
            lambda runs: list(fits(runs).values())[-1].residual,
            below=0.2,
        ),
        Claim(
            "The kinks matter less in wider networks",
            "exponent of the width in b / width",
            kinks_exponent,
            below=0,
        ),
    ),
    draws=figure,
    summary="Local SGD trains wide ReLU networks at a linear rate, and wider ones suffer less from local steps.",
)
