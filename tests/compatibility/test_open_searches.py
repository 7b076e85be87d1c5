"""Searches of the release 19c3fe13 keep their fields, runs and winners, although today's end in another way."""

import shutil
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from tests.compatibility.test_wrong_studies import study

pytestmark = [
    pytest.mark.usefixtures("blank_figures"),
    pytest.mark.filterwarnings("ignore:.*(verdict|judges the global model)"),
]
LR = "local.optimizer.lr"


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/19c3fe13-searches.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


def stored_runs(folder):
    runs = {file: file.read_text() for file in Path(folder).rglob("*.jsonl")}
    assert runs
    return runs


def assert_same_settings(table, name):
    columns = r"^(local\.|rule\.|trials?$)"
    then = pd.read_csv(f"{name}.csv").filter(regex=columns)
    assert LR in then
    pd.testing.assert_frame_equal(table.filter(regex=columns).reset_index(drop=True), then, check_dtype=False)


def test_a_finished_study_keeps_its_runs_and_chosen_values():
    before = stored_runs("study")
    assert_same_settings(study("study").read("study").table(), "study")
    assert_same_settings(study("study").run("study").table(), "study")
    assert stored_runs("study") == before
    assert not rs.tuning.Sweep.read("study/tuning/FedProx").missing()


@pytest.mark.parametrize("name", ["sweep", "variants"])
def test_a_finished_sweep_keeps_its_runs_and_order(name):
    before = stored_runs(name)
    resumed = rs.tuning.sweep(f"{name}.yaml", folder=name, resume=True)
    assert_same_settings(resumed.table(), name)
    assert stored_runs(name) == before
    assert not resumed.missing()


def test_a_stopped_study_goes_on_with_its_fields_and_then_stays_finished():
    before = rs.tuning.VariantSweep.read("stopped/tuning").runs
    resumed = study("study").run("stopped")
    assert len(before) < len(resumed.tuning.runs)
    assert all(run in resumed.tuning.runs for run in before)
    assert list(resumed.tuning.variants["SCAFFOLD"].definition.spaces) == [LR]
    assert study("study").read("stopped").variants == resumed.variants


@pytest.mark.parametrize(
    ("overrides", "how"), [([], "fresh"), ([f"sweep.over=[{LR}, rule.server_lr]"], "resume")]
)
def test_the_servers_rate_is_tuned_after_a_fresh_start_or_on_request(overrides, how):
    again = rs.tuning.sweep(
        "sweep.yaml", overrides=["sweep.trials=3", *overrides], folder="sweep", **{how: True}
    )
    assert list(again.definition.spaces) == [LR, "rule.server_lr"]
