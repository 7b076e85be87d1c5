"""Jobs of the release 9d14b3f8 open with their values, and go on. ``sweeps/make_jobs.py`` made them."""

import shutil
import sys
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports

pytestmark = pytest.mark.filterwarnings("ignore::raysim.ReproducibilityWarning")  # other CPUs, other builds


@pytest.fixture(autouse=True)
def jobs(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/9d14b3f8-jobs.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    forget = snapshot_user_imports()
    yield
    forget()


def require_stored_losses(table, name):
    stored = pd.read_csv(f"{name}.csv")
    column = "loss" if "loss" in stored else "val_loss"
    assert table[column].tolist() == pytest.approx(stored[column].tolist(), rel=1e-3)


def study(name):
    return rs.Study.from_yaml(Path(f"{name}.yaml").read_text(), name=name)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["tuned", "private", "own"])
def test_a_study_is_read(name):
    require_stored_losses(study(name).read(name).table(), name)


@pytest.mark.slow
def test_an_interrupted_tuned_study_ends_as_it_would_have():
    require_stored_losses(study("tuned").run("tuned-stopped").table(), "tuned")


@pytest.mark.slow
def test_runs_of_the_users_code_have_no_record_of_files_and_are_repeated():
    lines = []
    require_stored_losses(study("own").run("own", tell=lines.append).table(), "own")
    assert sum("repeated all rounds of 2 runs" in line for line in lines) == 2


@pytest.mark.slow
def test_an_adaptive_sweep_goes_on():
    require_stored_losses(
        rs.tuning.sweep("adaptive.yaml", folder="adaptive", resume=True).table(), "adaptive"
    )
