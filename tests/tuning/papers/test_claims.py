"""Claims: what an interval over seeds says of them."""

import math

import pandas as pd
import pytest
from raysim.tuning.papers import Claim, final, reached, slope
from scipy import stats

from tuning.papers.tuning_uncertainty import GAIN, TuningPerturbation


def run(*losses):
    """Metrics of a run with these losses."""
    return pd.DataFrame({"round": range(len(losses)), "loss": losses, "seconds": 0.0})


def found_of(values, **bounds):
    """A claim about the last loss, with a seed for each value."""
    claim = Claim("it is small", "loss", lambda runs: final(runs["a"]), **bounds)
    return claim.tested([{"a": run(1.0, value)} for value in values])


@pytest.mark.parametrize(
    ("values", "bounds", "answer"),
    [
        ([1, 2, 3, 4, 5], {"above": 0.5}, "supported"),
        ([1, 2, 3, 4, 5], {"above": 3}, "inconclusive"),
        ([1, 2, 3, 4, 5], {"above": 6}, "refuted"),
        ([1, 2, 3, 4, 5], {"below": 6}, "supported"),
        ([1, 2, 3, 4, 5], {"below": 1}, "refuted"),
        ([1, 2, 3, 4, 5], {"above": 0, "below": 6}, "supported"),
        ([1, 2, 3, 4, 5], {"above": 2, "below": 6}, "inconclusive"),
        ([math.inf] * 5, {"above": 10}, "supported"),
        ([1, 1, 1, 1, math.inf], {"below": 2}, "inconclusive"),
        ([math.inf] * 5, {"below": 10}, "refuted"),
    ],
)
def test_the_whole_interval_decides(values, bounds, answer):
    assert found_of(values, **bounds).answer == answer


@pytest.mark.parametrize(
    "bounds", [{"above": 0}, {"above": 9}, {"below": 9}, {"below": 0}, {"above": 0, "below": 9}]
)
@pytest.mark.parametrize("of_means", [False, True])
@pytest.mark.parametrize("value", [3.0, math.inf])
def test_one_seed_decides_only_exact_claims(bounds, of_means, value):
    found = found_of([value], of_means=of_means, **bounds)
    assert found.answer == "inconclusive"
    assert found.measured_text.endswith("(no interval)")
    assert (
        found_of([value], exact=True, **bounds).answer
        == found_of([value] * 5, **bounds).answer
        != "inconclusive"
    )


@pytest.mark.parametrize("of_means", [False, True])
def test_the_interval_is_students(of_means):
    """For a mean, the jackknife gives the same."""
    values = [1.0, 2.5, 2.0, 4.0, 3.0]
    found = found_of(values, above=0, of_means=of_means)
    assert (found.low, found.high) == pytest.approx(stats.ttest_1samp(values, 0).confidence_interval())


def test_quotients_of_equal_methods_are_not_above_one():
    found = found_of([4.0, 0.25, 2.0, 0.5], above=1, is_ratio=True)
    assert (found.value, found.low * found.high) == pytest.approx((1, 1))
    assert found_of([0.0, 0.5], below=1, is_ratio=True).answer == "supported"


def test_a_run_that_diverged_never_leads():
    table = run(3.0, math.nan).assign(accuracy=0.1)
    assert final(table, "accuracy") == -math.inf


def test_a_number_without_meaning_decides_nothing():
    claim = Claim("none", "nothing", lambda runs: math.nan, above=0)
    found = claim.tested([{"a": run(1.0)}] * 5)
    assert (found.answer, found.measured_text) == ("inconclusive", "no value")


def test_curves_are_averaged_where_the_claim_is_about_their_mean():
    """Where the mean curve is below 2 is not the mean of where the curves are."""
    runs = [{"a": run(4.0, 3.0, 0.0, 0.0)}, {"a": run(4.0, 0.0, 3.0, 0.0)}]
    when = lambda runs: reached(runs["a"], {"loss": 1.6})
    assert Claim("soon", "rounds", when, below=9).tested(runs).value == 1.5
    assert Claim("soon", "rounds", when, below=9, of_means=True).tested(runs).value == 1.0


def test_numbers_of_a_run():
    assert final(run(3.0, 2.0)) == 2.0
    assert final(run(9.0, 3.0, 2.0), last=2) == 2.5
    assert final(run(3.0, math.nan)) == math.inf
    assert reached(run(3.0, 2.0, 1.0), {"loss": 2.5}) == 1
    assert reached(run(3.0, 2.0), {"loss": 0.5}) == math.inf
    assert slope([1, 2, 4], [3, 12, 48]) == pytest.approx(2)


def test_what_would_have_refuted_it_is_said():
    assert found_of([1, 2], above=3).refuting_range == "at most 3"
    assert found_of([1, 2], above=0, below=5).refuting_range == "at most 0 or at least 5"
    assert found_of([1, 1], above=0).measured_text == "1 (1 to 1)"


@pytest.mark.parametrize(
    ("gains", "answer", "ends"),
    [
        ({}, "supported", None),
        # Half of each gain is the mean headroom, and half its standard deviation: (1 + 1.96) / 2.
        ({"ours": 0.5}, "supported", (0.8 * 0.5**1.48, 0.8)),
        ({"theirs": 0.9}, "supported", (0.8, 0.8 / 0.9**1.48)),
        ({"ours": 0.9, "theirs": 0.8}, "inconclusive", (0.8 * 0.9**1.48, 0.8 / 0.8**1.48)),
        ({"unused": 0.1}, "supported", None),
    ],
)
def test_a_verdict_gives_each_side_its_headroom(gains, answer, ends):
    losses = {"ours": 0.8, "theirs": 1.0, "unused": 3.0}
    runs = {label: pd.DataFrame({"round": [0, 1], "loss": [4, loss]}) for label, loss in losses.items()}
    for label, factor in gains.items():
        runs[label].attrs[GAIN] = TuningPerturbation("loss", factor, 0.0, 1, doubt=0.5)
    ratio = lambda runs: final(runs["ours"]) / final(runs["theirs"])
    found = Claim("", "", ratio, below=1, is_ratio=True).tested([runs] * 3)
    assert (found.low, found.high) == pytest.approx((0.8, 0.8))
    assert found.with_tuning == (ends and pytest.approx(ends, rel=1e-4))  # the quantile is rounded
    assert found.answer == answer
