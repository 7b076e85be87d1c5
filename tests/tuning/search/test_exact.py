"""The search on problems with known optima.

The goals are a regret of 15 % with 16 trials, and of 5 % with ``auto``. With so few repeats, the limits lie some
standard errors above them.
"""

import math

import numpy as np
import pytest

from tests.tuning.search import exact
from tuning.variants.variant_headroom import VariantTrials

pytestmark = pytest.mark.slow

QUICK = ("SGD 256", "heavy 16", "FedAvgM")


@pytest.mark.parametrize(
    ("names", "repeats", "trials", "off", "most"),
    [(QUICK, 6, 16, 10, 0.2), (tuple(exact.PROBLEMS), 2, "auto", 30, 0.07), (QUICK, 4, "auto", 100, 0.07)],
)
def test_regret(names, repeats, trials, off, most):
    ratios = [exact.ratios_to_optimum(name, repeats, trials, off) for name in names]
    assert exact.regret(np.array(ratios)) <= most


@pytest.mark.parametrize(("name", "trials"), list(zip(exact.SPECIAL, (3, "auto", 8), strict=True)))
def test_the_winner_of_a_special_case_is_a_finalist(name, trials):
    special, general = exact.SPECIAL[name]
    sweep = exact.tuned({"general": exact.PROBLEMS[general], "special": special}, 0.02, 0, trials)
    found, winner = sweep.variants["general"], exact.chosen_before_probes(sweep.variants["special"])
    neutral = {path: 1 if path == exact.SERVER else 0 for path in exact.PROBLEMS[general].fields}
    assert any(point == pytest.approx(neutral | winner, abs=1e-5) for point in exact.finalists(found))
    assert trials == "auto" or len(exact.tried(found)) == trials


def test_a_search_without_noise_settles_early_and_one_that_is_cut_short_does_not():
    problem = {"": exact.PROBLEMS["SGD 256"]}
    whole, short = (exact.tuned(problem, 0.1, 0, trials, noise=0) for trials in ("auto", 8))
    assert 0 < len({run.trial for run in whole.runs if not run.is_refinement}) < 24
    assert not whole.missing()
    assert [VariantTrials(each.variants[""]).has_settled for each in (whole, short)] == [True, False]
    assert math.isclose(whole.winner_runs("")[0].values[exact.LR], exact.optimum("SGD 256")[0], rel_tol=0.04)
