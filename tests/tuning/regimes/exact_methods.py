"""Methods whose best settings are known from a recursion."""

import functools
import math
import zlib

import numpy as np
import pandas as pd
from scipy import optimize

import raysim as rs
from tests.tuning.search.exact import LR, MOMENTUM, SECONDARY, _least_squares

METHODS = {
    "SGD": (rs.optimizers.SGD(0.1), {"lr": (0.1, 4)}),
    "heavy ball": (rs.optimizers.SGD(0.03, 0.8), {"lr": (0.1, 4), "momentum": (0, 0.99)}),
    "MaSS": (
        rs.optimizers.MaSS(0.1, alpha=0.05, kappa=2),
        {"lr": (0.1, 2), "alpha": (0.01, 0.5), "kappa": (1, 3)},
    ),
}
"""Where each search starts, and bounds for the exact optimum."""
VALUES, FAR, TARGET = [4, 8, 16, 32, 64], 512, 1e-4


def exact_steps(optimizer, size):
    is_mass = isinstance(optimizer, rs.optimizers.MaSS)
    momentum, secondary = optimizer.coefficients() if is_mass else (optimizer.momentum, 0.0)
    return _least_squares(size, is_mass)({LR: optimizer.lr, MOMENTUM: momentum, SECONDARY: secondary})


def steps_of(experiment):
    if experiment.rule.server:
        return exact_steps(experiment.rule.server, experiment.cohort)
    return exact_steps(experiment.local.optimizer, experiment.local.batch_size)


def made_up(experiment):
    steps = steps_of(experiment)
    steps *= np.random.default_rng([experiment.seed, zlib.crc32(f"{steps:.6g}".encode())]).lognormal(0, 0.05)
    rounds = np.array([0, math.ceil(min(steps, experiment.rounds))])
    loss = TARGET ** (rounds / steps) if steps < math.inf else [1, math.nan]
    return pd.DataFrame(
        {"round": rounds, "loss": loss, "val_loss": loss, "client_updates": rounds, "bits_up": rounds}
    )


@functools.cache
def optimum(method):
    start, bounds = METHODS[method]
    steps = lambda x: min(exact_steps(type(start)(**dict(zip(bounds, x, strict=True))), FAR), 1e4)
    found = optimize.differential_evolution(steps, list(bounds.values()), seed=0, tol=1e-3, polish=False)
    return found.x, found.fun
