"""No tuned result states an ε as its own: it has that of each run, under a name that says so."""

import re
import tarfile
from pathlib import Path

import pytest

import raysim as rs
from raysim._report.tuned_epsilon import NOT_COVERED
from raysim._tools.web.index.run_index import RunIndex
from tests.privacy.budget_experiments import BUDGET, PATIENCE, experiment
from tests.privacy.unrelated_data import HELD_OUT

pytestmark = pytest.mark.usefixtures("blank_figures")
both = pytest.mark.parametrize("column", ["epsilon", "example_epsilon"])
RATES = {"local.optimizer.lr": [0.1, 0.3]}
TUNE = {"search": "random", "over": RATES}
BARE = re.compile(r"epsilon(?! of one run)")


def assert_of_one_run(table, column):
    assert column not in table
    assert 0 < table[f"run_{column}"].max() <= BUDGET


def assert_folder_names_it(folder, column):
    """Judge the stored report, and what the dashboard lists."""
    report = rs.read_report(folder)
    assert any("epsilon of one run" in heading for heading in report.table.columns)
    assert not BARE.search(report.to_json())
    index = RunIndex(folder.parent)
    index.look()
    listed = [
        entry.row({})["metrics"] for entry in index.entries.values() if entry.home.startswith(folder.name)
    ]
    assert {(column in each, f"run_{column}" in each) for each in listed} == {(False, True)}


@pytest.mark.slow
@both
def test_a_tuned_study(column, tmp_path):
    study = rs.Study("s", {"a": experiment(column)}, tune=TUNE, seeds=1, columns=[column])
    study.run(tmp_path / "study")
    for table in (study.table(), study.curves(), study.tuning.table(), study.tuning.trials()):
        assert_of_one_run(table, column)
    assert study.table()[f"run_{column}"]["a"] == study.runs["a"][0][column].iloc[-1]
    assert NOT_COVERED in study.table("markdown")
    assert not BARE.search(study.table("markdown") + study.table("latex"))
    assert "of one run" in study.plot("loss", column).axes[0].get_xlabel()
    assert_folder_names_it(tmp_path / "study", column)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "by_epsilon"), [("epsilon", False), ("epsilon", True), ("example_epsilon", False)]
)
def test_a_sweep(column, by_epsilon, tmp_path):
    metric = column if by_epsilon else "loss"
    sweep = rs.tuning.sweep(experiment(column), RATES, metric=metric, folder=tmp_path / "sweep")
    for table in (sweep.table(), sweep.trials(), sweep.curves()):
        assert_of_one_run(table, column)
    assert not BARE.search(sweep.table("markdown"))
    assert f"# {NOT_COVERED}" in (tmp_path / "sweep" / "best.yaml").read_text()
    assert_folder_names_it(tmp_path / "sweep", column)


@pytest.mark.slow
def test_a_study_that_is_tuned_by_epsilon():
    variants = {"a": experiment(), "b": experiment(rounds=2)}
    study = rs.Study("s", variants, tune=TUNE | {"metric": "epsilon"}, seeds=2).run(None)
    assert_of_one_run(study.table(), "epsilon")
    assert_of_one_run(study.tuning.winners(), "epsilon")
    assert not BARE.search(study.report().to_json() + study.tuning.table("markdown"))


def test_a_study_states_epsilon_unless_the_clients_data_choose_the_round():
    assert "epsilon" in rs.Study("s", {"a": experiment()}, seeds=1, target={"loss": 9.0}).run(None).table()
    best = rs.Study("s", {"a": experiment(evaluation=HELD_OUT)}, seeds=1, at="best").run(None).table()
    assert "epsilon" not in best
    assert "run_epsilon" in best


@pytest.mark.slow
@both
def test_tuning_adds_no_stop_rule_that_voids_a_budget(column):
    variants = {"a": experiment(column, stop=PATIENCE)}
    study = rs.Study("s", variants, tune=TUNE, seeds=1, target={"loss": 1e-3}).run(None)
    assert not study.tuning.failed
    assert_of_one_run(study.tuning.trials(), column)
    assert study.runs["a"][0][column].iloc[-1] <= BUDGET


@pytest.mark.slow
def test_regimes_at_a_target_keep_their_budget():
    block = {"along": "cohort", "values": [4, 8], "trials": 2, "seeds": 1, "max_rounds": 3}
    private = experiment(data=rs.data.Digits(test=100), partition=rs.partitions.IID(clients=8))
    private = private.replaced(
        uplink=[rs.privacy.GaussianMechanism(1.5, rs.privacy.Clip(0.2), epsilon=BUDGET)]
    )
    target = float(private.run(None).metrics["loss"][0]) - 1e-3
    probe = rs.tuning.regimes(private, metric="loss", target=target, **block)
    assert_of_one_run(probe.table(), "epsilon")
    assert NOT_COVERED in probe.printed().notes


@pytest.mark.filterwarnings("ignore:An earlier release")
def test_the_tuned_study_of_the_last_release(tmp_path):
    with tarfile.open(Path(__file__).parents[1] / "compatibility/sweeps/9d14b3f8-jobs.tar.gz") as archive:
        archive.extractall(tmp_path, [each for each in archive if "./private/" in each.name], filter="data")
    assert_folder_names_it(tmp_path / "private", "epsilon")
    assert "17.52" in rs.read_report(tmp_path / "private").table.rows[0]
    (tmp_path / "private" / "report.json").unlink()
    assert not BARE.search(rs.read_report(tmp_path / "private").to_json())
