"""Spreads and paired differences of a study, against pandas and SciPy."""

import itertools
import math
import shutil

import numpy as np
import pandas as pd
import pytest
from scipy import stats

import raysim as rs
from raysim.report.paired import paired_difference
from raysim.study.differences import Contest, Margin
from tests.study.families import experiment
from tests.study.small import TEXT


def run(loss, reached=1):
    round = np.arange(10)
    totals = dict.fromkeys(("bits_up", "bits_down", "client_updates", "seconds", "sim_seconds"), 8.0 * round)
    return pd.DataFrame({"round": round, "loss": loss, "accuracy": 1.0 * (round >= reached), **totals})


def study_of(runs, **options):
    study = rs.Study("s", dict.fromkeys(runs, experiment()), len(runs["a"]), **options)
    study.runs = runs
    return study


def of_losses(baseline=None, **losses):
    return study_of({name: list(map(run, each)) for name, each in losses.items()}, baseline=baseline)


@pytest.mark.parametrize("n", [2, 3, 20])
def test_the_interval_is_scipys(n):
    a, b = np.random.default_rng(n).normal(size=(2, n))
    found = paired_difference(dict(enumerate(a)), dict(reversed(list(enumerate(b)))))
    test = stats.ttest_rel(a, b)
    assert (found.low, found.high) == pytest.approx(test.confidence_interval())
    assert found.clear == (test.pvalue < 0.05)


def test_all_totals_count_until_the_target_and_have_a_spread():
    runs = {"a": [run(1, at) for at in (2, 4, 9)], "b": [run(1, at) for at in (1, 2, 99)]}
    study = study_of(runs, target={"accuracy": 0.5}, columns=("bits_down",))
    table = study.table()
    for name, each in {"round": 1, "sim_seconds": 8, "bits_up": 8, "bits_down": 8}.items():
        spent = pd.Series([2, 4, 9]) * each
        assert list(table.loc["a", [name, f"{name}_sd"]]) == pytest.approx([spent.mean(), spent.std()])
        assert math.isnan(study.differences().set_index("metric").loc[name, "difference"])
    assert "40.0 ± 28.8 s" in study.table("text")


def test_pairing_finds_a_small_gain_and_doubts_a_lucky_one():
    study = of_losses(a=[1, 2, 3], steady=[0.9, 1.91, 2.89], lucky=[1.2, 2.1, 1], lost=[0, 0, math.nan])
    assert list(study.differences().query("metric == 'loss'")["clear"]) == [True, False, False]
    text = study.table("markdown")
    assert "| steady | -0.100 (-0.125, -0.075) | tie |" in text
    assert (
        'Best by test loss: "lucky". There is no clear winner: the study cannot tell that from "steady", "a". '
        'More seeds may help. Some runs of "lost" have no value.'
    ) in text
    assert 'Best by test accuracy: a tie of "a", "steady", "lucky".' in text
    assert study.table("latex").count(r"\begin") == study.differences("latex").count(r"\begin") == 1


def holm(chances):
    """Which hypotheses the procedure of Holm's paper rejects."""
    rejected = set()
    for rank, (pair, chance) in enumerate(sorted(chances.items(), key=lambda each: each[1])):
        if chance > 0.05 / (len(chances) - rank):
            break
        rejected.add(pair)
    return rejected


def test_all_pairs_are_corrected_by_holm():
    rng, some = np.random.default_rng(0), set()
    for _ in range(40):
        losses = {name: 5 + 0.9 * i + rng.normal(size=5) for i, name in enumerate("abcde")}
        chances = {
            pair: stats.ttest_rel(*map(losses.get, pair)).pvalue for pair in itertools.combinations(losses, 2)
        }
        contest = Contest("loss", {name: dict(enumerate(each)) for name, each in losses.items()}, "min")
        assert {pair for pair in chances if contest.is_clear(*pair)} == holm(chances)
        some |= {(chance < 0.05, pair in holm(chances)) for pair, chance in chances.items()}
    assert some == {(False, False), (True, False), (True, True)}


def test_equal_methods_seldom_have_a_winner_however_many_they_are():
    rng, alarms = np.random.default_rng(0), 0
    for _ in range(200):
        contest = Contest("loss", {name: dict(enumerate(rng.normal(size=5))) for name in "abcdef"}, "min")
        alarms += "beats" in contest.verdict("abcdef")
    assert alarms <= 15  # at a true 5 %, more happen once in 22 times


@pytest.mark.parametrize(
    ("spread", "margin", "said"),
    [
        (0.01, Margin(0.1), '"a" beats "b" by 1.00.'),
        (1.0, Margin(0.1), "More seeds may help."),
        (0.01, Margin(2.0, "trials"), "More trials may help."),
        (2.0, Margin(0.9, "trials"), "More seeds and more trials may help."),
        (0.01, Margin(2.0), "more seeds or trials will hardly help."),
        (0.5, Margin(0.1), '"a" beats "b" by 1.00.'),
        (0.5, Margin(0.1, seeds=1), "More seeds and more runs of each trial may help."),
        (0.01, Margin(math.inf, "special case"), '"a" is a special case of "b".'),
    ],
)
def test_the_verdict_says_what_would_help(spread, margin, said):
    values = {
        "a": dict.fromkeys(range(5), 1.0),
        "b": dict(enumerate(2 + spread * np.array([-1, -1, 0, 1, 1]))),
    }
    only_of_b = lambda column, mode, worse, better: margin if worse == "b" else Margin(9.0)
    assert Contest("loss", values, "min", only_of_b).verdict("ab").endswith(said)


def test_one_seed_tells_nothing_apart():
    study = of_losses(a=[1], b=[2])
    assert "One seed cannot tell" in study.table("text")
    assert not study.differences()["clear"].any()


def test_the_baseline_can_be_chosen():
    assert of_losses("b", a=[1, 1], b=[3, 4]).differences()["difference"][0] == -2.5
    with pytest.raises(rs.ConfigError, match="Known: plain, slow"):
        rs.Study.from_yaml(TEXT, ["study.baseline=fast"])


def test_each_condition_has_its_baseline():
    study = rs.Study.from_yaml(TEXT, ["study.conditions={x: {}, y: {}}", "study.baseline=slow"])
    study.runs = {label: [run(10**i)] * 2 for i, label in enumerate(study.variants)}
    assert list(study.differences()["difference"]) == [-9, -900]


def test_a_missing_run_does_not_shift_the_pairs(tmp_path):
    runs = rs.Study.from_yaml(TEXT).run(tmp_path).runs
    shutil.rmtree(tmp_path / "slow-0")
    found = rs.Study.from_yaml(TEXT).read(tmp_path).differences().iloc[0]
    assert found["seeds"] == 1
    assert found["difference"] == runs["slow"][1]["loss"].iloc[-1] - runs["plain"][1]["loss"].iloc[-1]
