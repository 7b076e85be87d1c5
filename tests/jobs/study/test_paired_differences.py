"""Spreads and paired differences of a study, against pandas and SciPy."""

import math
import re
import shutil

import numpy as np
import pandas as pd
import pytest
from scipy import stats

import raysim as rs
from raysim._report.paired_statistics import paired_difference
from tests.jobs.study.families import experiment
from tests.jobs.study.small import TEXT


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


@pytest.mark.slow
def test_all_totals_count_until_the_target_and_have_a_spread():
    runs = {"a": [run(1, at) for at in (2, 4, 9)], "b": [run(1, at) for at in (1, 2, 99)]}
    study = study_of(runs, target={"accuracy": 0.5}, columns=("bits_down",))
    table = study.table()
    for name, each in {"round": 1, "sim_seconds": 8, "bits_up": 8, "bits_down": 8}.items():
        spent = pd.Series([2, 4, 9]) * each
        assert list(table.loc["a", [name, f"{name}_sd"]]) == pytest.approx([spent.mean(), spent.std()])
        assert math.isnan(study.differences().set_index("metric").loc[name, "difference"])
    assert "40.0 ± 28.8 s" in study.table("text")


@pytest.mark.slow
def test_pairing_finds_a_small_gain_and_doubts_a_lucky_one():
    study = of_losses(a=[1, 2, 3], steady=[0.9, 1.81, 2.69], lucky=[1.2, 2.1, 1], lost=[1, 1, math.nan])
    assert list(study.differences().query("metric == 'loss'")["clear"]) == [True, False, False]
    text = study.table("markdown")
    assert re.search(r"\| steady \| -0.200 \(-0.\d+, -0.\d+\), better \|", text)
    assert (
        text.count('"lucky" has the best mean by test loss; against "steady" it is undecided, between') == 1
    )
    assert 'Runs of "lost" diverged' in study.table("text")
    assert study.table("latex").count(r"\begin") == study.differences("latex").count(r"\begin") == 1


def test_a_target_that_is_missed_goes_through_the_test():
    rounds = {"a": [2] * 5, "once": [2, 2, 2, 2, 99], "always": [99] * 5}
    study = study_of({k: [run(1, at) for at in each] for k, each in rounds.items()}, target={"accuracy": 0.5})
    assert list(study.differences().query("metric == 'round'")["answer"]) == ["undecided", "worse"]


def test_one_test_example_makes_no_winner():
    study = study_of(
        {name: [run(1).assign(accuracy=right / 360)] * 3 for name, right in {"a": 350, "b": 351}.items()}
    )
    assert study.differences().query("metric == 'accuracy'")["answer"].item() == "undecided"


def test_a_column_that_a_variant_lacks_is_no_failure():
    study = study_of({"a": [run(1).assign(mse=1.0)] * 9, "b": [run(1)] * 9}, columns=("mse",))
    assert not study.differences()["clear"].any()


@pytest.mark.slow
@pytest.mark.parametrize("transpose", [False, True])
@pytest.mark.parametrize(
    ("format", "marks"),
    [("latex", (r"\textbf{", r"\underline{")), ("markdown", ("**", "<ins>")), ("html", ("<b>", "<u>"))],
)
def test_the_best_is_bold_and_those_that_it_does_not_beat_are_underlined(format, marks, transpose):
    losses = {"a": [2, 2, 2], "b": [1, 3, 5], "c": [9, 9, 9]}
    text = study_of({k: list(map(run, each)) for k, each in losses.items()}, transpose=transpose).table(
        format
    )
    assert [[mean for mean in "239" if f"{mark}{mean}.000" in text] for mark in marks] == [["2"], ["3"]]
    assert "?" not in text


def test_fewer_rounds_within_a_budget_are_not_better():
    study = study_of({"a": [run(1)] * 5, "b": [run(1)[:4]] * 5}, budget={"bits_up": 1e9})
    assert study.differences().query("metric == 'round'")["answer"].item() == "lower"


def test_an_exact_count_is_decided_although_lengths_differ():
    shorter = run(1)[:4].assign(bits_up=1.005 * run(1)["bits_up"].iloc[-1])
    study = study_of({"a": [run(1)] * 3, "b": [shorter] * 3})
    found = study.differences().set_index("metric").loc["bits_up"]
    assert found["answer"] == "worse"
    assert found["gap_low"] == found["gap_high"] == pytest.approx(found["difference"])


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


@pytest.mark.slow
def test_a_missing_run_does_not_shift_the_pairs(tmp_path):
    runs = rs.Study.from_yaml(TEXT).run(tmp_path).runs
    shutil.rmtree(tmp_path / "slow-0")
    found = rs.Study.from_yaml(TEXT).read(tmp_path).differences().iloc[0]
    assert found["seeds"] == 1
    assert found["difference"] == runs["slow"][1]["loss"].iloc[-1] - runs["plain"][1]["loss"].iloc[-1]
