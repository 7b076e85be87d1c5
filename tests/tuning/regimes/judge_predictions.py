"""Holds predictions against exact optima: python -m tests.tuning.regimes.judge_predictions SEARCHES

Only the training is replaced: a run takes the exact steps times a log-normal noise of 5 %.

Medians of 20 searches each, for eight times the largest measured batch or cohort:

    optimiser           searches that predict   steps above the optimum   with kept settings
    SGD                 20                      6 %                       6 %
    SGD with momentum   20                      13 %                      33 %
    MaSS                17                      8 %                       10 %
"""

import math
import sys
from unittest import mock

import pandas as pd

import raysim as rs
from tests.tuning.parts import tiny
from tests.tuning.regimes.exact_methods import FAR, METHODS, TARGET, VALUES, made_up, optimum, steps_of
from tuning.regimes import probe as probes
from tuning.vectorised import run_together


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


@mock.patch.object(run_together, "run_group", lambda experiments, *_: list(map(made_up, experiments)))
@mock.patch.object(probes, "theory", mock.Mock(return_value=None))  # of the digits, which only stand in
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


def main(searches):
    rows = pd.DataFrame([judge(method, number) for method in METHODS for number in range(searches)])
    by_method = rows.groupby("method", sort=False)
    print(by_method[["predicted", "kept"]].agg(["count", "median", "max"]), by_method.mean().T, sep="\n")


if __name__ == "__main__":
    main(int(sys.argv[1]))
