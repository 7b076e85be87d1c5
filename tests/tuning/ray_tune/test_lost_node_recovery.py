"""Ray Tune hands the process of a finished trial to another: no trial is lost by that, and no machine added."""

import os
import time

import pytest
import ray
from ray import tune

from tests.tuning.ray_tune.guarded_tuner import run_trials, wait_for_processes

pytestmark = pytest.mark.slow


def test_a_trial_continues_when_its_reused_process_dies(ray_session, tmp_path):
    """The process dies as it takes on the last trial."""
    died = tmp_path / "died"

    class Trial(tune.Trainable):
        def reset_config(self, new_config):
            if new_config["number"] >= 2 and not died.exists():
                died.touch()
                os._exit(1)
            return True

        def step(self):
            return {"done": True, "number": self.config["number"]}

    # Each needs all CPUs, so that the trials take turns in one process.
    assert run_trials(Trial, tmp_path, trials=3, cpus=4) == ([0, 1, 2], [True])


def slow_to_start(folder, awaited):
    """A trainable whose process for trial 1 starts only when the awaited trial has run."""
    starting, done = folder / "starting", folder / "done"

    class Trial(tune.Trainable):
        def setup(self, config):
            if config["number"] == 1:
                starting.touch()
                while not done.exists():
                    time.sleep(0.05)

        def reset_config(self, new_config):
            return True

        def step(self):
            while not starting.exists():
                time.sleep(0.05)
            if self.config["number"] == awaited:
                done.touch()
            return {"done": True, "number": self.config["number"]}

    return Trial


def test_no_more_is_reserved_than_the_limit_while_a_process_starts_slowly(ray_session, tmp_path):
    """The autoscaler would start a machine for each further reservation."""
    before = len(ray.util.placement_group_table())
    assert run_trials(slow_to_start(tmp_path, 3), tmp_path, trials=4, cpus=1, at_once=2) == ([0, 1, 2, 3], [])
    assert len(ray.util.placement_group_table()) - before == 2


def test_a_trial_takes_an_idle_process_if_its_own_never_starts(ray_session, tmp_path, monkeypatch):
    wait_for_processes(monkeypatch, 1.0)
    assert run_trials(slow_to_start(tmp_path, 1), tmp_path, trials=2, cpus=1) == ([0, 1], [])
