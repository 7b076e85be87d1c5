"""Made-up trials in a Tuner that has the guards of a sweep against processes that die or never start."""

from ray import tune

from tuning.ray_tune import lost_node_recovery
from tuning.ray_tune.lost_node_recovery import PROCESS, keep_starting_processes, retry_lost_trials


def run_trials(trainable, folder, trials, cpus, at_once=None):
    """Return the numbers that the trials report (-1 for a failure), and whether each loss was of a process."""
    tuner = tune.Tuner(
        tune.with_resources(trainable, {"cpu": cpus}),
        param_space={"number": tune.grid_search(list(range(trials)))},
        tune_config=tune.TuneConfig(reuse_actors=True, max_concurrent_trials=at_once),
        run_config=tune.RunConfig(
            storage_path=str(folder),
            verbose=0,
            checkpoint_config=tune.CheckpointConfig(checkpoint_at_end=False),
        ),
    )
    losses = []
    with retry_lost_trials(lambda trial, lost: losses.append(lost == PROCESS)), keep_starting_processes():
        results = tuner.fit()
    return sorted(result.metrics.get("number", -1) for result in results), losses


def wait_for_processes(monkeypatch, seconds):
    """A trial waits only so long for its own process."""
    monkeypatch.setattr(lost_node_recovery, "PATIENCE", seconds)
