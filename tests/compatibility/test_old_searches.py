"""A tuned job of an earlier release keeps its trials and chosen values, although today's search would go otherwise.

Where today's experiments differ from the stored ones, it does not mix them.
"""

from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from tests.compatibility.archives import contents, unpack

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("blank_figures"),
    pytest.mark.filterwarnings("ignore:An earlier release", "ignore:.*judges the global model"),
]
LR = "local.optimizer.lr"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def study(name):
    return rs.Study.from_yaml(Path(f"{name}.yaml").read_text(), name=name)


def assert_same_settings(table, name):
    columns = r"^(local\.|rule\.|trials?$)"
    then = pd.read_csv(f"{name}.csv").filter(regex=columns)
    assert LR in then
    pd.testing.assert_frame_equal(table.filter(regex=columns).reset_index(drop=True), then, check_dtype=False)


@pytest.mark.parametrize(
    ("archive", "name", "seeds"),
    [
        ("7c846e47-searches", "study", None),
        ("19c3fe13-studies", "one", 1),
        ("19c3fe13-studies", "three", 3),
        ("b065dd64-refined", "study", 15),
    ],
)
def test_a_finished_study_keeps_its_runs_values_and_seeds(archive, name, seeds):
    unpack(f"sweeps/{archive}", ".")
    before = contents(name, "*.jsonl")
    for opened in (study(name).read(name), study(name).run(name)):
        assert_same_settings(opened.table(), name)
        assert seeds in (None, opened.seeds)
    assert contents(name, "*.jsonl") == before


@pytest.mark.parametrize(
    ("archive", "name"),
    [("7c846e47-searches", "sweep"), ("19c3fe13-searches", "sweep"), ("19c3fe13-searches", "variants")],
)
def test_a_finished_sweep_keeps_its_runs_and_order(archive, name):
    unpack(f"sweeps/{archive}", ".")
    before = contents(name, "*.jsonl")
    resumed = rs.tuning.sweep(f"{name}.yaml", folder=name, resume=True)
    assert_same_settings(resumed.table(), name)
    assert contents(name, "*.jsonl") == before
    assert not resumed.missing()


@pytest.mark.parametrize("archive", ["b065dd64-refined"])
def test_a_stopped_study_goes_on_from_its_trials_and_then_stays_finished(archive):
    unpack(f"sweeps/{archive}", ".")
    before = rs.tuning.VariantSweep.read("stopped/tuning").runs
    resumed = study("study").run("stopped")
    assert all(run in resumed.tuning.runs for run in before)
    assert study("study").read("stopped").variants == resumed.variants


def test_a_variant_that_joins_holds_out_what_the_stored_ones_do():
    unpack("sweeps/19c3fe13-searches", ".")
    more = ["sweep.variants.Ditto={rule: Ditto}"]
    grown = rs.tuning.sweep("variants.yaml", overrides=more, folder="variants", resume=True)
    assert [each.best().evaluation.test for each in grown.variants.values()] == [0, 0, 0]


def test_the_servers_rate_is_tuned_on_request():
    unpack("sweeps/19c3fe13-searches", ".")
    more = ["sweep.trials=3", f"sweep.over=[{LR}, rule.server_lr]"]
    again = rs.tuning.sweep("sweep.yaml", overrides=more, folder="sweep", resume=True)
    assert {LR, "rule.server_lr"} <= set(again.table())


@pytest.mark.parametrize(("name", "change"), [("cut", r"lr\.rounds was 6"), ("rare", "evaluate_every was 3")])
def test_a_study_that_is_planned_otherwise_today_is_refused_until_a_fresh_start(name, change):
    unpack("sweeps/7c846e47-wrong", ".")
    before = contents(name, "*.jsonl")
    with pytest.raises(rs.ConfigError, match=f"(?s){change}.*--fresh"):
        study(name).run(name)
    assert contents(name, "*.jsonl") == before
    assert study(name).run(name, fresh=True).runs


def test_a_study_that_is_tuned_otherwise_today_is_shown_by_its_report():
    unpack("sweeps/7c846e47-wrong", ".")
    with pytest.raises(rs.ConfigError, match=r"rs\.read_report shows"):
        study("condition").read("condition")
    assert rs.read_report("condition").table.rows


def test_the_study_of_all_rules_goes_on_untuned_if_it_began_so():
    unpack("sweeps/81c7064e", ".")
    before = contents("studies/rules", "run.json")

    def resume(*overrides):
        rules = rs.Study.of_rules(["rounds=2", *overrides])
        rules.variants = {name: rules.variants[name] for name in ("FedProx", "Gossip, period 8")}
        return rules.run("studies/rules")

    with pytest.raises(rs.ConfigError, match=r"began with study\.tune=null"):
        resume()
    assert resume("study.tune=null").runs
    assert contents("studies/rules", "run.json") == before
