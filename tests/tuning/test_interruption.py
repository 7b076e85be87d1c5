"""Ctrl-C during one of several runs is meant for all of them, and nobody takes half a run for a whole."""

import os
import signal

import pytest

import tuning
from raysim._coordinator.coordinator import Coordinator
from raysim._jobs.runner import Runner
from raysim._jobs.study.run_folders import metrics
from tests.tuning.parts import LR, tiny
from tuning.regimes import noise_scale
from tuning.storage import run_cache
from tuning.storage.sweep_folder import Folder
from tuning.vectorised import run_all


@pytest.fixture
def several(monkeypatch):
    """Two experiments that do not train as one stack, and Ctrl-C in the first round of the first."""
    step, pressed = Coordinator.step, []

    def interrupted(self, *given, **named):
        if not pressed:
            pressed.append(True)
            os.kill(os.getpid(), signal.SIGINT)
        return step(self, *given, **named)

    monkeypatch.setattr(Coordinator, "step", interrupted)
    return [tiny(rounds=50), tiny(rounds=40)]


def test_runs_one_by_one_all_end(several):
    with pytest.raises(KeyboardInterrupt, match="after round 1"):
        run_all(several)


def test_half_a_run_is_not_kept(several, tmp_path):
    cache = run_cache.RunCache(tmp_path / "tried")
    with pytest.raises(KeyboardInterrupt):
        cache.run_all(several)
    assert not list(tmp_path.rglob("*.parquet"))


def test_a_study_without_a_folder_ends(several):
    with pytest.raises(KeyboardInterrupt):
        metrics(several[0], None, None, Runner())


def test_noise_is_not_measured_on_half_a_run(several):
    with pytest.raises(KeyboardInterrupt):
        noise_scale.along(several[0])


def test_a_sweep_has_no_results_of_half_runs(several, tmp_path):
    with pytest.raises(KeyboardInterrupt):
        tuning.sweep(several[0], {LR: [0.1]}, folder=tmp_path / "s")
    assert Folder(tmp_path / "s").runs() == []
