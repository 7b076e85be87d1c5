"""Larger batches save steps in three regimes: in proportion, then with diminishing returns, and at last not at all.

Liu and Belkin, as above, and for SGD Ma, Bassily and Belkin, The Power of Interpolation, 2017 (ICML 2018),
https://arxiv.org/abs/1712.06559

The learning rate, α and κ are tuned at each batch size, in 44 trials (12 on MNIST). Slopes are those of log steps
against log batch size: −1 is a gain in proportion, and 0 is none. On least squares with Gaussian inputs, a recursion
gives the exact expected loss, and so the steps with the best settings. Its slopes for MaSS are −0.98, −0.52 and −0.10
in the three ranges below. The paper's critical sizes are bounds for its own settings: with the best learning rate,
SGD's is 53 instead of 16. On MNIST, the MLP above trains to a loss of 0.2.

Result: On least squares, MaSS's slopes are −0.98, −0.44 and −0.04; the interval of the second just crosses its
threshold. On MNIST, steps fall in proportion up to batches of 64, and level off from 256. The last slope has no value,
since the settings tuned for 4,096 miss the target on one of the five seeds.
"""

import functools
from pathlib import Path
from statistics import geometric_mean

import numpy as np
from raysim.tuning.papers import Claim, Paper, Size, StudyFile, slope
from raysim.tuning.regimes.critical_size_fits import fit
from raysim.tuning.regimes.learning_rate_search import Goal
from studies.recursion import Recursion

from raysim._report import learning_curves
from raysim._report.notebook_figure import Figure

STUDIES = Path(__file__).parent / "studies"
ON_MNIST, METHODS = "MaSS on MNIST", ("SGD", "MaSS")
REGIMES = {"in proportion": (1, 4, 16), "less and less": (64, 256), "hardly anything": (1024, 4096)}
SHORT = ("regimes.trials=3", "regimes.seeds=1")

least_squares = StudyFile(
    STUDIES / "regimes_least_squares.yaml",
    short=(
        *SHORT,
        "data.examples=5000",
        "regimes.target=1.0",
        "regimes.examples_per_round=16",
        "regimes.max_rounds=400",
        "regimes.variants.MaSS={local.optimizer: {name: MaSS, lr: 0.03, alpha: 0.3, kappa: 4}}",
    ),
    full=("data.examples=1000000", "regimes.trials=64"),
)
network = StudyFile(
    STUDIES / "regimes_mnist.yaml",
    short=(
        *SHORT,
        "model.hidden=[16]",
        "regimes.values=[4, 16, 256, 1024]",
        "regimes.target=1.0",
        "regimes.examples_per_round=32",
        "regimes.max_rounds=400",
    ),
    full=("data.measured=10000", "regimes.target=0.01", "regimes.trials=32", "regimes.max_rounds=5000"),
)


def batches(runs, method):
    return [int(label.partition(", ")[2]) for label in runs if label.startswith(f"{method}, ")]


def measured_steps(runs, method, batch):
    run = runs[f"{method}, {batch}"]
    steps_per_round = run["examples_seen"].iloc[-1] / run["round"].iloc[-1] / batch
    return steps_per_round * Goal("loss", run.attrs["target"]).rounds(run)


@functools.cache
def recursion():
    data = least_squares.experiments(Size("short"))["SGD, 1"].data
    return Recursion(np.array(data.variances), data.load().optimum)


@functools.cache
def _fewest_steps(target, batch, method):
    return recursion().fewest_steps(target, batch, has_momentum=method == "MaSS")


def exact_steps(runs, method, batch):
    """The steps with the best settings, by the recursion."""
    return _fewest_steps(runs[f"{method}, {batch}"].attrs["target"], batch, method)


def regime(words):
    sizes = REGIMES[words]

    def difference(runs):
        measured, exact = (
            slope(sizes, [steps(runs, "MaSS", batch) for batch in sizes])
            for steps in (measured_steps, exact_steps)
        )
        return measured - exact

    text = f"From {sizes[0]:,} to {sizes[-1]:,}, MaSS gains {words}"
    return Claim(text, "slope, measured − recursion", difference, above=-0.15, below=0.15)


def critical_size(runs):
    sizes = batches(runs, "SGD")
    measured, exact = (
        fit(sizes, [steps(runs, "SGD", batch) for batch in sizes], 1).shape[-1]
        for steps in (measured_steps, exact_steps)
    )
    return measured / exact


def agreement(runs):
    """Measured steps over those of the recursion with the same settings."""

    def ratio(method, batch):
        attrs = runs[f"{method}, {batch}"].attrs
        settings = {path.rpartition(".")[2]: value for path, value in attrs["chosen"].items()}
        return measured_steps(runs, method, batch) / recursion().steps(attrs["target"], batch, **settings)

    return geometric_mean(ratio(method, batch) for method in METHODS for batch in batches(runs, method))


def slope_on_mnist(ends):
    def value(runs):
        sizes = batches(runs, ON_MNIST)[ends]
        return slope(sizes, [measured_steps(runs, ON_MNIST, batch) for batch in sizes])

    return value


def draw(seeds):
    figure = Figure(figsize=(10.8, 4.0), layout="constrained")
    for panel, title, methods in zip(
        figure.subplots(1, 2), ("Least squares", "MNIST"), (METHODS, (ON_MNIST,)), strict=True
    ):
        for method in methods:
            sizes, colour = batches(seeds[0], method), learning_curves.line_style(method == "SGD")["color"]
            steps_SB = np.array([[measured_steps(runs, method, batch) for batch in sizes] for runs in seeds])
            panel.loglog(sizes, steps_SB.mean(0), "o", color=colour, label=f"{method}, measured")
            panel.fill_between(sizes, steps_SB.min(0), steps_SB.max(0), color=colour, alpha=0.15, linewidth=0)
            if method in METHODS:
                exact = [exact_steps(seeds[0], method, batch) for batch in sizes]
                panel.loglog(sizes, exact, color=colour, label=f"{method}, recursion")
        learning_curves.quieten(panel)
        panel.set(xlabel="batch size", ylabel="steps to the target")
        panel.set_title(title, loc="left", fontsize="medium")
        panel.legend(frameon=False, fontsize="small")
    return figure


paper = Paper.of_studies(
    __doc__,
    (least_squares, network),
    claims=(
        *map(regime, REGIMES),
        Claim(
            "SGD has one critical size",
            "critical size, measured / recursion",
            critical_size,
            above=0.8,
            below=1.25,
            is_ratio=True,
        ),
        Claim(
            "raysim's own: runs follow the recursion",
            "steps at the same settings, measured / recursion",
            agreement,
            above=0.9,
            below=1.1,
            is_ratio=True,
        ),
        Claim(
            "MNIST: small batches gain in proportion", "slope, 4 to 16", slope_on_mnist(slice(2)), below=-0.75
        ),
        Claim(
            "MNIST: large batches gain hardly anything",
            "slope, 1,024 to 4,096",
            slope_on_mnist(slice(-2, None)),
            above=-0.25,
        ),
    ),
    draws=draw,
)
