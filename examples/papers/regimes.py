"""Larger batches save steps in proportion up to a critical batch size, and little or nothing beyond it.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395, and for SGD Ma, Bassily and Belkin, The Power of Interpolation, 2017 (ICML 2018),
https://arxiv.org/abs/1712.06559

SGD and [MaSS](#mass) solve least squares with Gaussian inputs until the loss has fallen to a thousandth. The theory
predicts that the steps fall like 1 / batch size up to 16 examples. Beyond that SGD gains nothing, while MaSS gains
like the square root up to 256. Slopes are those of log steps against log batch size, with the best step size for
each batch size.

Result: The last two claims go beyond the theory, which assumes its own step size. Large batches do best with nearly
twice that step size, and this moves the critical sizes.
"""

import numpy as np
from raysim.tuning.papers import Claim, Paper, slope
from raysim.tuning.regimes.fits import fit, scaling
from raysim.tuning.regimes.stepsize import Goal

import raysim as rs
from raysim.optimizers import Constants
from raysim.report import plots
from raysim.report.notebook_figure import Figure

OTHERS = 253  # coordinates beside the one with variance 1: together they have variance 13, so that
THEORY = Constants(L=1.0, L1=2 + 1 + 13, mu=13 / OTHERS, kappa_tilde=OTHERS + 3)
CRITICAL = {"SGD": (16,), "MaSS": (16, 256)}  # L1 / L, and kappa_tilde
LINEAR, BETWEEN, BEYOND = (1, 4), (32, 128), (1024, 2048)  # sizes well within each regime
SIZES = LINEAR + BETWEEN + BEYOND


def experiments(size):
    data = rs.data.GaussianRegression(
        (1.0, *[13 / OTHERS] * OTHERS), examples=size.pick(4000, 10_000, 100_000)
    )
    factors = size.pick(
        (1.0, 1.2, 1.7), (1.0, 1.2, 1.4, 1.7, 1.9), (0.7, 0.8, 1.0, 1.2, 1.4, 1.6, 1.7, 1.8, 1.9)
    )
    found = {}
    for batch in SIZES:
        mass = THEORY.mass(batch)
        momentum, secondary = mass.coefficients()
        for factor in factors:
            for method, used in (("SGD", 0), ("MaSS", 1)):
                optimizer = rs.optimizers.MaSS(
                    factor * mass.lr, momentum=used * momentum, secondary=used * secondary
                )
                found[f"{method}, batch {batch}, step {factor:g} / L"] = rs.Simulation(
                    data=data,
                    partition=rs.partitions.IID(clients=1),
                    model=rs.models.Linear(bias=False),
                    local=rs.Local(optimizer, steps=steps(batch), batch_size=batch, keep_state=True),
                    rounds=100,
                )
    return found


def steps(batch):
    """Between two looks at the loss."""
    return max(1, round(0.17 / THEORY.mass(batch).alpha))


def needed(runs, method, batch, step=""):
    """Steps to a thousandth of the first loss, with the best step size or a given one."""
    tables = [runs[label] for label in runs if label.startswith(f"{method}, batch {batch}, step {step}")]
    return steps(batch) * min(Goal("loss", 1e-3 * table["loss"].iloc[0]).rounds(table) for table in tables)


def slopes(method, batches):
    return lambda runs: slope(batches, [needed(runs, method, batch) for batch in batches])


def critical(text, method, step):
    """A claim about the largest critical size, fitted with the curve that theory says the steps lie on."""

    def ratio(runs):
        sizes = CRITICAL[method]
        return (
            fit(SIZES, [needed(runs, method, batch, step) for batch in SIZES], len(sizes)).shape[-1]
            / sizes[-1]
        )

    return Claim(text, "critical size, measured / predicted", ratio, above=0.5, below=2)


def drawn(seeds):
    figure = Figure(figsize=(5.8, 4.2), layout="constrained")
    panel, fine = figure.subplots(), np.geomspace(1, SIZES[-1])
    for i, (method, sizes) in enumerate(CRITICAL.items()):
        steps_SB = np.array([[needed(runs, method, batch) for batch in SIZES] for runs in seeds])
        mean_B, look = steps_SB.mean(0), plots.line_style(i)
        panel.loglog(SIZES, mean_B, "o", color=look["color"], label=f"{method}, best step size")
        panel.fill_between(SIZES, steps_SB.min(0), steps_SB.max(0), color=look["color"], alpha=0.15)
        mean_B = np.mean([[needed(runs, method, batch, "1 / L") for batch in SIZES] for runs in seeds], 0)
        panel.loglog(
            SIZES, mean_B, "o", color=look["color"], fillstyle="none", label=f"{method}, theory's step size"
        )
        panel.loglog(
            fine, mean_B[0] * scaling(fine, sizes) / scaling(1, sizes), **look, label=f"{method}, theory"
        )
    panel.spines[["top", "right"]].set_visible(False)
    panel.set(xlabel="batch size", ylabel="steps to a thousandth of the loss")
    figure.legend(loc="outside lower center", ncols=2, frameon=False)
    return figure


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "SGD gains in proportion below 16",
            "slope",
            slopes("SGD", LINEAR),
            above=-1.2,
            below=-0.8,
        ),
        Claim("SGD gains nothing far above 16", "slope", slopes("SGD", BEYOND), above=-0.2, below=0.2),
        Claim(
            "MaSS gains like the square root from 16 to 256",
            "slope",
            slopes("MaSS", BETWEEN),
            above=-0.7,
            below=-0.3,
        ),
        Claim("MaSS gains nothing far above 256", "slope", slopes("MaSS", BEYOND), above=-0.2, below=0.2),
        critical("Theory's step size: SGD stops gaining at 16", "SGD", "1 / L"),
        critical("Theory's step size: MaSS stops gaining at 256", "MaSS", "1 / L"),
        critical("Best step size: SGD stops gaining at 16", "SGD", ""),
        critical("Best step size: MaSS stops gaining at 256", "MaSS", ""),
    ),
    draws=drawn,
    summary="Larger batches stop helping where the theory says, if the step size is the theory's too.",
)
