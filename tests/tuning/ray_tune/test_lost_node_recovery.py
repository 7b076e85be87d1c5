"""Trials continue when Ray Tune hands them a process that is lost."""

import os

import pytest
from ray import tune

from tuning.ray_tune.lost_node_recovery import PROCESS, retry_lost_trials

pytestmark = pytest.mark.ray


@pytest.mark.parametrize("number", [1, 2])
def test_a_trial_continues_when_its_reused_process_dies(ray_session, tmp_path, number):
    """The process dies as it takes on a trial: one with another after it, or the last one."""
    died = tmp_path / "died"

    class Trial(tune.Trainable):
        def reset_config(self, new_config):
            if new_config["number"] >= number and not died.exists():
                died.touch()
                os._exit(1)
            return True

        def step(self):
            return {"done": True, "number": self.config["number"]}

    tuner = tune.Tuner(
        tune.with_resources(Trial, {"cpu": 4}),  # all CPUs, so that trials take turns in one process
        param_space={"number": tune.grid_search([0, 1, 2])},
        tune_config=tune.TuneConfig(reuse_actors=True),
        run_config=tune.RunConfig(
            storage_path=str(tmp_path),
            verbose=0,
            checkpoint_config=tune.CheckpointConfig(checkpoint_at_end=False),
        ),
    )
    losses = []
    with retry_lost_trials(lambda trial, lost: losses.append(lost)):
        results = tuner.fit()
    assert sorted(result.metrics.get("number", -1) for result in results) == [0, 1, 2]
    assert losses == [PROCESS]
