"""The speed-up of examples/regimes/regimes_width.yaml on 64 workers: python -m tests.tuning.regimes.speed_up

The real scheduler and searches run on a virtual clock. A formula gives the losses, since they do not change the
number of trials. A stack takes the CPU time that is measured here, on a generated text.
"""

import functools
import math
import tempfile
import time
from pathlib import Path
from unittest import mock

import pandas as pd

import raysim as rs
from raysim._jobs import run_searches
from raysim._jobs.hardware_description import Hardware
from raysim._tools.planning.virtual_clock import VirtualRunner
from tests.system.docs.samples import write_play
from tuning.vectorised import run_together
from tuning.vectorised.run_together import run_group

EXAMPLE = Path(__file__).parents[3] / "examples/regimes/regimes_width.yaml"
WIDE = "regimes.at_once=6"
MEASURED_ROUNDS = 3


def best_rate(width):
    return 0.433 * width**-1.28


def made_up(experiment):
    width = experiment.model.width
    loss = 2 + 3 / math.sqrt(width) + 0.05 * math.log(experiment.local.optimizer.lr / best_rate(width)) ** 2
    rounds = [0, experiment.rounds]
    return pd.DataFrame(
        {
            "round": rounds,
            "loss": [9, loss],
            "val_loss": [9, loss],
            "client_updates": rounds,
            "bits_up": rounds,
        }
    )


def read_example(folder, *overrides):
    write_play(folder)
    return rs.tuning.Regimes.from_yaml(EXAMPLE.read_text(), list(overrides)).anchored(folder)


def time_search(probe, workers, seconds_of_stack, folder=None):
    """Run a search, and return its virtual seconds. ``seconds_of_stack`` takes a width and a number of runs."""
    trained = []
    runners = []

    def train(experiments, *_):
        trained.append(seconds_of_stack(experiments[0].model.width, len(experiments)))
        return list(map(made_up, experiments))

    def create_runner(_placement, hardware, *_):
        runners.append(VirtualRunner(hardware.most, lambda *_: trained.pop() if trained else 0.0))
        return runners[0]

    with (
        mock.patch.object(run_together, "run_group", train),
        mock.patch.object(run_searches, "PoolRunner", create_runner),
        mock.patch.object(run_searches, "choose_hardware", lambda job: Hardware(most=min(workers, job.runs))),
    ):
        probe.run(folder=folder)
    return runners[0].now()


def main(folder):
    experiments = {width: experiment for _, width, experiment, _ in read_example(folder).planned_trials()}

    @functools.cache
    def measure_stack(width, runs, rounds=MEASURED_ROUNDS):
        whole = experiments[width]
        stack = [
            whole.replaced({"rounds": rounds, "local.optimizer.lr": 1e-3 / (1 + i)}) for i in range(runs)
        ]
        begin = time.process_time()
        run_group(stack, lambda _: None)
        return (time.process_time() - begin) * whole.rounds / rounds

    for runs in (1, 2):  # these load code
        measure_stack(min(experiments), runs, rounds=1)
    serial_s = time_search(read_example(folder), 1, measure_stack)
    print(f"default, 1 worker: {serial_s:.0f} s")
    for overrides, workers in (([], 64), ([WIDE], 1), ([WIDE], 64)):
        probe = read_example(folder, *overrides)
        seconds = time_search(probe, workers, measure_stack)
        ratio = probe.predict(256).local.optimizer.lr / best_rate(256)
        print(
            f"{' '.join(overrides) or 'default'}, {workers} workers: {seconds:.0f} s, "
            f"speed-up {serial_s / seconds:.1f}; predicts {ratio:.2f} times the best learning rate"
        )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
