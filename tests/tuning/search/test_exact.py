"""The search and the verdict on problems with known optima, against the goals in docs/reference/details/studies.md.

The quick forms have few repeats, so their limits lie some standard errors from the goals.
"""

import functools
import math

import numpy as np
import pytest

from tests.tuning.search import exact
from tuning.search.adaptive import AdaptiveSearch
from tuning.variants.possible_gains import PossibleGains

WHOLE = [pytest.mark.exhaustive, pytest.mark.timeout(3600)]
QUICK = ("SGD 256", "heavy 16", "FedAvgM")
Tunings = functools.cache(exact.Tunings)


def show(what, shares):
    print(f"\n{what}: " + ", ".join(f"{name} {100 * share:.1f} %" for name, share in shares.items()))


@pytest.mark.parametrize(
    ("names", "repeats", "trials", "off", "most"),
    [
        (QUICK, 6, 16, 10, 0.2),
        (QUICK, 6, "auto", 30, 0.07),
        (QUICK, 4, "auto", 100, 0.07),
        pytest.param(tuple(exact.PROBLEMS), 8, 16, 10, 0.15, marks=WHOLE),
        pytest.param(tuple(exact.PROBLEMS), 32, 16, 30, 0.15, marks=WHOLE),
        pytest.param(tuple(exact.PROBLEMS), 32, "auto", 30, 0.05, marks=WHOLE),
        pytest.param(tuple(exact.PROBLEMS), 8, "auto", 100, 0.05, marks=WHOLE),
    ],
)
def test_regret(names, repeats, trials, off, most):
    ratios = {name: Tunings(name, repeats, trials, 0.05, off).ratios for name in names}
    whole = exact.regret(np.array(list(ratios.values())))
    show(
        f"regret, {trials} trials, {off} times off",
        {k: exact.regret(v) for k, v in ratios.items()} | {"all": whole},
    )
    assert whole <= most


@pytest.mark.parametrize(
    ("names", "repeats", "alarms", "found"),
    [(QUICK, 6, 0.1, 0.6), pytest.param(tuple(exact.PROBLEMS), 32, 0.05, 0.7, marks=WHOLE)],
)
def test_copies_are_seldom_told_apart_and_a_true_gap_is_found(names, repeats, alarms, found):
    tunings = {name: Tunings(name, repeats, "auto", 0.05, 30) for name in names}
    false = {name: each.share_told_apart() for name, each in tunings.items()}
    true = {name: each.share_told_apart(1.25) for name, each in tunings.items()}
    show("copies called different", false)
    show("a gap of 25 % is found", true)
    assert np.mean(list(false.values())) <= alarms
    assert max(false.values()) <= 2 * alarms
    assert np.mean(list(true.values())) >= found


@pytest.mark.parametrize(
    ("names", "repeats"), [(QUICK, 6), pytest.param(tuple(exact.PROBLEMS), 32, marks=WHOLE)]
)
def test_with_few_trials_copies_are_seldom_told_apart_too(names, repeats):
    tunings = {name: Tunings(name, repeats, 16, 0.05, 30) for name in names}
    false = {name: each.share_told_apart() for name, each in tunings.items()}
    show("16 trials: copies called different", false)
    show(
        "16 trials: a gap of 25 % is found",
        {name: each.share_told_apart(1.25) for name, each in tunings.items()},
    )
    assert np.mean(list(false.values())) <= 0.05 + 0.3 / repeats


def test_the_judge_sees_a_verdict_that_leaves_out_the_tuning(monkeypatch):
    monkeypatch.setattr(AdaptiveSearch, "possible_gain", lambda *_: 0.0)
    assert exact.Tunings("heavy 16", 6, 16).share_told_apart() > 0.25


@pytest.mark.parametrize(("repeats", "trials"), [(2, 6), (1, "auto"), pytest.param(17, "auto", marks=WHOLE)])
def test_no_method_loses_to_its_special_case(repeats, trials):
    lost = [exact.loses_to_special_case(name, i, trials) for name in exact.SPECIAL for i in range(repeats)]
    print(f"\nlost to its special case: {sum(lost)} of {len(lost)}")
    assert sum(lost) <= len(lost) // 50


@pytest.mark.parametrize("trials", [3, 8, "auto"])
@pytest.mark.parametrize("name", exact.SPECIAL)
def test_the_winner_of_a_special_case_is_a_finalist(name, trials):
    special, general = exact.SPECIAL[name]
    sweep = exact.tuned({"general": exact.PROBLEMS[general], "special": special}, 0.02, 0, trials)
    definition, winner = sweep.variants["general"].definition, sweep.winner_runs("special")[0].values
    neutral = {path: 1 if path == exact.SERVER else 0 for path in definition.spaces}
    finalists = [definition.points[trial] for trial in definition.finalists]
    assert any(point == pytest.approx(neutral | winner, abs=1e-5) for point in finalists)
    assert trials == "auto" or len(definition.points) == trials


def test_a_search_without_noise_settles_early_and_one_that_is_cut_short_does_not():
    problem = {"": exact.PROBLEMS["SGD 256"]}
    whole, short = (exact.tuned(problem, 0.1, 0, trials, noise=0) for trials in ("auto", 8))
    assert len(whole.variants[""].definition.points) < 24
    assert not whole.missing()
    assert [PossibleGains(each.variants).has_settled("") for each in (whole, short)] == [True, False]
    assert math.isclose(whole.winner_runs("")[0].values[exact.LR], exact.optimum("SGD 256")[0], rel_tol=0.04)
