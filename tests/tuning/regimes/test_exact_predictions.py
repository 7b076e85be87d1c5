"""Search, laws, test and prediction together, at eight times the largest size, judged by exact recursions.

Only the training is replaced: a run takes the exact steps times a log-normal noise of 5 %.
"""

import math

import pandas as pd
import pytest

import raysim as rs
from tests.tuning.parts import tiny
from tests.tuning.regimes.exact_methods import FAR, METHODS, TARGET, VALUES, made_up, optimum, steps_of
from tuning.regimes import probe as probes
from tuning.regimes.hyperparameter_scaling_laws import HyperparameterLaw
from tuning.vectorised import run_together


@pytest.fixture(autouse=True)
def without_training(monkeypatch):
    monkeypatch.setattr(run_together, "run_group", lambda experiments, *_: list(map(made_up, experiments)))
    monkeypatch.setattr(probes, "theory", lambda *_: None)  # of the digits, which only stand in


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
