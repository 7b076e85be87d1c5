"""What the search of the release 7c846e47 has chosen stays, although today's would try other values."""

import shutil
from pathlib import Path

import pytest

import raysim as rs
from tests.compatibility.test_wrong_studies import assert_as_then, study
from tests.tuning.parts import is_about_trial
from tuning.vectorised import run_together

pytestmark = [
    pytest.mark.usefixtures("blank_figures"),
    pytest.mark.filterwarnings("ignore:.*verdict is corrected"),
]


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    archive = Path(__file__).parent / "sweeps/7c846e47-searches.tar.gz"
    shutil.unpack_archive(archive, tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def nothing_runs(monkeypatch):
    monkeypatch.setattr(run_together, "run_group", None)


@pytest.mark.usefixtures("nothing_runs")
def test_a_finished_study_keeps_its_answer():
    for opened in (study("study").read("study"), study("study").run("study"), study("study").read("study")):
        assert_as_then(opened.table(), "study")
        assert opened.table()["trials"].tolist() == [16, 16]


def test_a_stopped_study_goes_on_from_its_trials():
    before = {label: rs.tuning.Sweep.read(f"stopped/tuning/{label}").runs for label in ("FedAvg", "FedAvgM")}
    lines = []
    resumed = study("study").run("stopped", tell=lines.append)
    assert resumed.table()["trials"].tolist() == [16, 16]
    assert sum(is_about_trial(line) for line in lines) == len(resumed.tuning.runs) - 18
    for label, runs in before.items():
        assert all(run in resumed.tuning.variants[label].runs for run in runs)


@pytest.mark.usefixtures("nothing_runs")
def test_a_finished_sweep_keeps_its_table():
    for opened in (rs.tuning.Sweep.read("sweep"), rs.tuning.sweep("sweep.yaml", folder="sweep", resume=True)):
        assert_as_then(opened.table(), "sweep")
        assert not opened.missing()


def test_more_trials_add_to_those_of_a_sweep():
    before = rs.tuning.Sweep.read("sweep").definition.points
    longer = rs.tuning.sweep("sweep.yaml", overrides=["sweep.trials=20"], folder="sweep", resume=True)
    assert (longer.definition.points[:16], len(longer.definition.points)) == (before, 20)


@pytest.mark.usefixtures("nothing_runs")
def test_finished_regimes_keep_their_table_and_prediction():
    probe = rs.tuning.Regimes.from_yaml(Path("regimes.yaml").read_text(), name="regimes").run(
        folder="regimes"
    )
    assert_as_then(probe.table(), "regimes")
    assert probe.predict(8).local.optimizer.lr == float(Path("predicted.txt").read_text())
