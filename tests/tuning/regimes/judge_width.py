"""Compares the predictions of wide and default searches: python -m tests.tuning.regimes.judge_width SEARCHES AT_ONCE...

It has the problems of ``judge_predictions.py``, and the real search and laws, but builds no experiments.
"""

import math
import sys
from dataclasses import replace
from types import SimpleNamespace

import pandas as pd

import raysim as rs
from tests.tuning.parts import tiny
from tests.tuning.regimes.exact_methods import (
    FAR,
    METHODS,
    TARGET,
    VALUES,
    made_up,
    optimum,
    steps_of,
)
from tuning.regimes.predict_from_scaling_laws import ValidatedScalingLaws
from tuning.regimes.regimes_config import read
from tuning.regimes.trial_measurements import TrialScorer
from tuning.regimes.tune_at_each_value import AxisSearch, TrialRunner, initial_search_spaces


def excess_of_prediction(method, seed, at_once):
    """Return the share of steps that a search's prediction takes beyond the optimum; NaN if it predicts nothing."""
    start, fields = METHODS[method]

    def make(value, point, seed, rounds):
        optimizer = replace(start, **{path.rpartition(".")[2]: each for path, each in point.items()})
        local = SimpleNamespace(optimizer=optimizer, batch_size=value, steps=1)
        return SimpleNamespace(local=local, rule=SimpleNamespace(server=None), seed=seed, rounds=rounds)

    over = [f"local.optimizer.{name}" for name in fields]
    block = read({"values": VALUES, "target": TARGET, "max_rounds": 4000, "over": over, "at_once": at_once})
    experiment = tiny(local=rs.Local(start, steps=1, batch_size=1, keep_state=method != "SGD"), seed=seed)
    spaces = initial_search_spaces(block, experiment)
    runner = TrialRunner(make, lambda runs: list(map(made_up, runs)), TrialScorer(block))
    tried = dict(AxisSearch(block, experiment, spaces, runner).tune_each_value(lambda *_: None))
    laws = ValidatedScalingLaws(block, spaces, tried, runner, seeds=range(seed + 3, seed + 6))
    if not laws.hold:
        return math.nan
    return steps_of(make(FAR, laws.point(FAR), seed, 1)) / optimum(method)[1] - 1


def main(searches, *widths):
    for method in METHODS:
        for at_once in widths:
            excess = pd.Series(
                [excess_of_prediction(method, 1000 + 10 * i, at_once) for i in range(searches)]
            )
            print(
                f"{method}, at_once {at_once}: {excess.count()} of {searches} predict, in the median "
                f"{excess.median():.0%} above the optimum; {(excess > 0.3).sum()} are more than 30% above",
                flush=True,
            )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
