"""Measures how busy one experiment of Ray Tune keeps four processes, if its searcher goes by stages.

    python -m tests.cluster.stages_in_tune [SECONDS_OF_A_TRIAL]

Each stage has four trials that sleep, and waits for the one before, so all processes could work all the time.
"""

import importlib
import os
import sys
import tempfile
import time

from ray import tune

from raysim._actors.cluster import start_local_ray

WIDTH, STAGES = 4, 6


class Sleeper(tune.Trainable):
    def setup(self, config):
        importlib.import_module("raysim._coordinator.run_driver")  # as any trial must

    def reset_config(self, new_config):
        return True

    def step(self):
        begin = time.time()
        time.sleep(self.config["seconds"])
        return {"done": True, "begin": begin, "end": time.time()}


class ByStages(tune.search.Searcher):
    def __init__(self, seconds):
        super().__init__("end", "min")
        self.seconds, self.proposed, self.ended = seconds, 0, 0

    def suggest(self, trial_id):
        if self.proposed >= (self.ended // WIDTH + 1) * WIDTH:
            return None
        self.proposed += 1
        return {"seconds": self.seconds}

    def on_trial_complete(self, trial_id, result=None, error=False):
        self.ended += 1

    def save(self, checkpoint_path):
        pass


def main(seconds=10.0):
    os.environ["TUNE_MAX_PENDING_TRIALS_PG"] = str(WIDTH)
    start_local_ray.start(WIDTH)
    with tempfile.TemporaryDirectory() as folder:
        config = tune.TuneConfig(search_alg=ByStages(seconds), num_samples=WIDTH * STAGES, reuse_actors=True)
        no_checkpoint = tune.CheckpointConfig(checkpoint_at_end=False)
        where = tune.RunConfig(storage_path=folder, verbose=0, checkpoint_config=no_checkpoint)
        rows = [result.metrics for result in tune.Tuner(Sleeper, tune_config=config, run_config=where).fit()]
    span = max(row["end"] for row in rows) - min(row["begin"] for row in rows)
    processes = len({row["pid"] for row in rows})
    print(f"{len(rows)} trials in {processes} processes, busy {STAGES * seconds / span:.0%} of the time")


if __name__ == "__main__":
    main(*map(float, sys.argv[1:]))
