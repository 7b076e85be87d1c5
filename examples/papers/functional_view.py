"""Wide two-layer networks learn smooth parts of a function first, at rates that more examples do not change.

Su and Yang, On Learning Over-parameterized Neural Networks: A Functional Approximation Perspective, 2019,
https://arxiv.org/abs/1905.10826

A network with 3,000 neurons learns a spherical harmonic of degree 1 to 4 from 500 or 2,000 points on a sphere. These
functions are eigenfunctions of the network's kernel. So in an infinitely wide network, a gradient step of size η
multiplies the error by 1 - ηλ, where λ is the eigenvalue. For degree 3 it is 0.

Result: The theory needs the width. With only 500 neurons, degree 4 is learnt at 0.7 times the predicted rate.
"""

from dataclasses import dataclass

import numpy as np
from raysim.tuning.papers import Claim, Paper, curves
from scipy.special import eval_legendre

import raysim as rs
from raysim._report import learning_curves
from raysim.parts import Data, Dataset, Partition, streams

LR = 8.0
EIGENVALUES = {1: 1 / 12, 2: 0.0273, 4: 0.00228, 3: 0.0}  # in three dimensions, by degree


@dataclass(frozen=True)
class Harmonic(Data):
    """The zonal harmonic √(2l + 1) P_l(x_3), whose mean square is 1."""

    degree: int

    def load(self):
        x_train, x_test = spiral(100_000), spiral(1000)
        y = lambda x: np.sqrt(2 * self.degree + 1) * eval_legendre(self.degree, x[:, 2:])
        return Dataset(x_train, y(x_train), x_test, y(x_test), loss=rs.losses.SquaredError(), outputs=1)


@dataclass(frozen=True)
class Some(Partition):
    """One client with so many random examples, others for each seed."""

    examples: int

    def split(self, data, seed):
        return [streams.choice(streams.key(seed, "examples"), len(data.y_train), self.examples).numpy()]


def spiral(points):
    """Evenly spread points on the sphere, for means over all of it."""
    i = np.arange(points) + 0.5
    z, angle = 1 - 2 * i / points, np.pi * (1 + 5**0.5) * i
    return np.stack([np.sqrt(1 - z**2) * np.cos(angle), np.sqrt(1 - z**2) * np.sin(angle), z], axis=1)


def error_along_target(out, y):
    return 1 - (out * y).sum() / (y * y).sum()


def experiments(size):
    return {
        f"degree {degree} from {examples} examples": rs.Simulation(
            data=Harmonic(degree),
            partition=Some(examples),
            model=rs.models.TwoLayer(width=size.pick(2000, 3000, 30000)),
            local=rs.Local(rs.optimizers.SGD(LR), steps=1, batch_size=None),
            rounds=size.pick(20, 40, 40) if degree > 2 else 12,
            evaluation=rs.Evaluation(metrics=(rs.metrics.OwnMetric(error_along_target, "min", "error"),)),
        )
        for examples in size.pick((500, 1000), (500, 2000), (2500, 20000))
        for degree in EIGENVALUES
    }


def rate(run):
    """Of exponential decay, per step, until a quarter of the error is left."""
    run = run[run["error"] > run["error"].iloc[0] / 4]
    return -np.polyfit(run["round"], np.log(run["error"]), 1)[0]


def expected(degree):
    return -np.log1p(-LR * EIGENVALUES[degree])


def largest_factor(runs):
    """Between measured rates and the theory's."""
    learnt = {label: int(label.split()[1]) for label in runs if "degree 3" not in label}
    return max(np.exp(abs(np.log(rate(runs[label]) / expected(degree)))) for label, degree in learnt.items())


def with_more_examples(runs):
    few, most = (rate(run) for label, run in runs.items() if "degree 4" in label)
    return most / few


def figure(seeds):
    """Curves for the most examples."""
    labels = list(seeds[0])[-len(EIGENVALUES) :]
    drawn = curves(seeds, [("error", "round")], labels)
    for degree, label in zip(EIGENVALUES, labels, strict=True):
        steps = seeds[0][label]["round"]
        drawn.axes[0].plot(steps, np.exp(-expected(degree) * steps), "k:", linewidth=1)
    learning_curves.make_logarithmic(drawn.axes[0], decades=2)
    drawn.axes[0].set(ylim=(0.05, 1.5), xlabel="gradient steps", ylabel="error along the target")
    drawn.axes[0].set_title("dotted: theory", fontsize="medium")
    return drawn


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "The error falls at the predicted rates",
            "largest factor between measured and predicted rate",
            largest_factor,
            below=1.25,
            of_means=True,
        ),
        Claim(
            "The rate of degree 4 hardly depends on the number of examples",
            "rate, most examples / fewest",
            with_more_examples,
            above=0.8,
            below=1.25,
        ),
        Claim(
            "Degree 3 is not learnt",
            "share of the error that remains",
            lambda runs: min(run["error"].iloc[-1] for label, run in runs.items() if "degree 3" in label),
            above=0.9,
        ),
    ),
    draws=figure,
    summary="Wide networks learn each frequency at the rate that the theory predicts.",
)
