"""Finds each method's best settings without raysim's search: a grid is raced, and a compass search refines its best."""

import itertools

import numpy as np

from tests.system.verdicts.trainer import SEEDS, Settings, results_on_seeds

FAILURE = 3
RATES = np.geomspace(0.01, 4, 14)
GRIDS = {
    "FedAvg": {"lr": np.geomspace(0.01, 4, 42)},
    "FedProx": {"lr": RATES, "mu": [0, 0.01, 0.05, 0.2, 0.6]},
    "SCAFFOLD": {"lr": RATES, "server_lr": [0.5, 0.7, 1, 1.4, 2, 3, 5]},
    "FedAdam": {"lr": RATES, "server_lr": np.geomspace(0.015, 0.6, 9)},
    "FedAvgM": {"lr": RATES, "server_lr": [0.5, 1, 1.6, 2.5, 5], "momentum": [0, 0.3, 0.55, 0.75]},
}
RACE = {1: 24, 4: 8, 16: 3, SEEDS: 1}  # the settings that remain after so many seeds


def typical_result(results):
    """Return the geometric mean over the last axis. A diverged run counts as three times the worst of the others."""
    is_finite = np.isfinite(results)
    worst = np.where(is_finite, results, 0).max(-1, keepdims=True)
    stand_in = np.where(worst > 0, FAILURE * worst.astype(float), np.inf)
    return np.exp(np.log(np.where(is_finite, results, stand_in)).mean(-1))


def find_optimum(condition, method, metric):
    """Return the least geometric mean of a test metric, among settings that diverge on no seed."""

    def mean_log(settings, seeds=SEEDS):
        return np.log(results_on_seeds(condition, method, settings, metric, seeds)).mean()

    grid = GRIDS[method]
    left = [Settings(**dict(zip(grid, values, strict=True))) for values in itertools.product(*grid.values())]
    for seeds, kept in RACE.items():
        left = sorted(left, key=lambda settings, seeds=seeds: mean_log(settings, seeds))[:kept]
    [best] = left
    for factor, field, side in itertools.product((1.3, 1.2, 1.1), grid, (1, -1)):
        other = best._replace(**{field: getattr(best, field) * factor**side})
        if mean_log(best) == np.inf or mean_log(other, 16) < mean_log(best, 16) + 0.01:
            best = min(other, best, key=mean_log)
    return np.exp(mean_log(best))
