"""A tuned study of the release b065dd64 keeps its trials, values and seeds, and gets a headroom from those trials."""

import math
import shutil
from pathlib import Path

import pytest

import raysim as rs
from tests.compatibility.test_open_searches import assert_same_settings, stored_runs
from tests.compatibility.test_wrong_studies import study

pytestmark = pytest.mark.usefixtures("blank_figures")
CORRECTED = "verdict is corrected: it measures what tuning could still gain"


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/b065dd64-refined.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("how", ["read", "run"])
def test_a_finished_study_starts_no_run(how):
    before = stored_runs("study"), sorted(Path("study").glob("*-*"))
    with pytest.warns(UserWarning, match=CORRECTED):
        opened = getattr(study("study"), how)("study")
    assert any(run.is_refinement for run in opened.tuning.runs)
    assert_same_settings(opened.table(), "study")
    assert (stored_runs("study"), sorted(Path("study").glob("*-*"))) == before
    assert opened.seeds == 15
    assert 0 < opened.differences().query("metric == 'loss'")["luck"].item() < math.inf
    assert not rs.tuning.Sweep.read("study/tuning/FedProx").missing()


def test_a_study_that_was_stopped_in_its_refinement_keeps_those_runs():
    before = rs.tuning.VariantSweep.read("stopped/tuning").runs
    assert any(run.is_refinement for run in before)
    with pytest.warns(UserWarning, match=CORRECTED):
        resumed = study("study").run("stopped")
    assert all(run in resumed.tuning.runs for run in before)
    with pytest.warns(UserWarning, match=CORRECTED):
        assert study("study").read("stopped").report().verdict == resumed.report().verdict
    assert resumed.seeds == 15
