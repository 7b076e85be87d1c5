"""Search, laws, test and prediction together, at eight times the largest size, judged by exact recursions.

Only the training is replaced: a run takes the exact steps times a log-normal noise of 5 %.
"""

import functools
import math
import zlib

import numpy as np
import pandas as pd
import pytest
from scipy import optimize

import raysim as rs
from tests.tuning.parts import tiny
from tests.tuning.search.exact import LR, MOMENTUM, SECONDARY, _least_squares
from tuning.regimes import probe as probes
from tuning.regimes.hyperparameter_scaling_laws import HyperparameterLaw
from tuning.vectorised import run_together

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


@pytest.fixture(autouse=True)
def without_training(monkeypatch):
    monkeypatch.setattr(run_together, "run_group", lambda experiments, *_: list(map(made_up, experiments)))
    monkeypatch.setattr(probes, "theory", lambda *_: None)  # of the digits, which only stand in


@functools.cache
def optimum(method):
    start, bounds = METHODS[method]
    steps = lambda x: min(exact_steps(type(start)(**dict(zip(bounds, x, strict=True))), FAR), 1e4)
    found = optimize.differential_evolution(steps, list(bounds.values()), seed=0, tol=1e-3, polish=False)
    return found.x, found.fun


def search(method, along, seed):
    optimizer, fields = METHODS[method]
    local = rs.Local(optimizer, steps=1, batch_size=1, keep_state=method != "SGD")
    experiment, where = tiny(partition=rs.partitions.IID(1), local=local), "local.optimizer"
    if along == "cohort":
        experiment = tiny(partition=rs.partitions.IID(FAR), rule=rs.rules.Averaging(server=optimizer))
        where = "rule.server"
    experiment = experiment.replaced({"data": rs.data.Digits(), "seed": seed, "evaluation.validation": 0.3})
    block = {"values": VALUES, "predict": [FAR], "target": TARGET, "max_rounds": 4000, "noise": False}
    return rs.tuning.regimes(experiment, along=along, over=[f"{where}.{name}" for name in fields], **block)


def judge(method, number):
    """What one search predicts, beside the truth. Kept settings are printed without intervals."""
    best, fewest = optimum(method)
    probe = search(method, ("batch_size", "cohort")[number % 2], 1000 + 10 * number)
    [found] = probe.findings.values()
    if not found.laws.hold:
        return {"method": method}
    predicted = probe.predict(FAR)
    _, low, high = probe.expected(FAR)
    row = {
        "method": method,
        "predicted": steps_of(predicted) / fewest,
        "kept": steps_of(predicted.replaced(found.settings(VALUES[-1]))) / fewest,
        "keeps": float(found.laws.keeps),
        "covers cost": float(low <= steps_of(predicted) <= high),
    }
    ends = [setting.interval(FAR) for setting in found.laws.settings.values()]
    covers = [float(low <= x <= high) for x, (low, high) in zip(best, ends, strict=True)]
    if not found.laws.keeps:
        row |= {"covers lr": covers[0], "covers momentum": min(covers[1:], default=math.nan)}
    return row


def test_with_momentum_the_prediction_beats_keeping_the_settings():
    row = judge("heavy ball", 0)
    assert row["predicted"] < row["kept"]


def test_a_wrong_law_does_not_become_the_prediction(monkeypatch):
    monkeypatch.setattr(HyperparameterLaw, "factor", lambda *_: 2.0)
    row = judge("SGD", 0)
    assert row["keeps"]
    assert row["predicted"] == row["kept"] < 1.1


@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
def test_predictions_are_near_the_optimum_and_their_intervals_cover_it():
    rows = pd.DataFrame([judge(method, number) for method in METHODS for number in range(20)])
    by_method = rows.groupby("method", sort=False)
    print(by_method[["predicted", "kept"]].agg(["count", "median", "max"]), by_method.mean().T, sep="\n")
    covered = rows.filter(like="covers").mean()
    print(covered, rows["predicted"].median())
    assert (by_method["predicted"].count() >= 16).all()
    assert rows["predicted"].median() <= 1.1
    assert rows["predicted"].max() < math.inf
    assert (covered >= 0.9).all()
