"""The speed-up of the study ``examples/tuned_mnist.yaml`` on many workers.

    python -m tests.tuning.speed_up table MNIST_FOLDER    # 64 workers on a virtual clock
    python -m tests.tuning.speed_up ray MNIST_FOLDER      # 12 workers of Ray, whose runs sleep
    python -m tests.tuning.speed_up costs MNIST_FOLDER    # measures COSTS

The study, its searches and the scheduler are the real ones. Only the calls that workers make are replaced. They take
the times in ``COSTS``, and return losses from the trainer of ``tests/system/verdicts`` on MNIST at 8 × 8, which needs
g++. That trainer has no FedGA, so it trains FedProx instead, whose second field also makes it FedAvg at 0.
"""

import argparse
import contextlib
import dataclasses
import functools
import os
import tempfile
import time
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import numpy as np
import pandas as pd

import raysim as rs
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._jobs import run_in_own_folder, run_searches
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner
from raysim._tools.planning.virtual_clock import VirtualRunner
from tests.system.verdicts import tasks, trainer
from tuning.vectorised import run_stack_with_fallback, run_together, splittable_stacks
from tuning.vectorised.merge_hyperparameters import NotStackable

EXAMPLE = Path(__file__).parents[2] / "examples" / "tuned_mnist.yaml"
WIDE = 12
RAY_WORKERS = 12


class Cost(NamedTuple):
    """The seconds of one core for a compared run, a trial alone, and each further trial of a stack."""

    compared: float
    alone: float
    further: float | None  # None if its trials refuse a stack


# On a 2 GHz Xeon. FedAvgM and FedAdam count as FedAvg, since their clients do the same.
COSTS = {"FedAvg": Cost(3.3, 3.1, 1.55), "SCAFFOLD": Cost(3.8, 3.25, None), "FedGA": Cost(3.15, 2.8, 2.55)}
CHECK_SECONDS = 0.01  # for each trial, to learn whether a stack is divisible or refused


def read_study(*overrides):
    return rs.Study.from_yaml(EXAMPLE.read_text(), ["data.download=false", *overrides], "speed")


def describe_run(simulation):
    """Return the method, its settings and the seed."""
    rule = simulation.rule
    settings = trainer.Settings(simulation.local.optimizer.lr)
    if isinstance(rule, rs.rules.Scaffold):
        return "SCAFFOLD", settings._replace(server_lr=rule.server_lr), simulation.seed
    if isinstance(rule, rs.rules.FedGA):
        return "FedGA", settings._replace(mu=rule.beta), simulation.seed
    if rule.server is None:
        return "FedAvg", settings, simulation.seed
    if isinstance(rule.server, rs.optimizers.Adam):
        return "FedAdam", settings._replace(server_lr=rule.server.lr), simulation.seed
    return (
        "FedAvgM",
        settings._replace(server_lr=rule.server.lr, momentum=rule.server.momentum),
        simulation.seed,
    )


def train_small(condition, run):
    method, settings, seed = run
    if method in ("SCAFFOLD", "FedGA"):  # they send twice as much
        condition = dataclasses.replace(condition, rounds=condition.rounds // 2)
    return trainer.train(condition, method.replace("FedGA", "FedProx"), settings, seed, validates=True).loss


class Calls:
    """The calls of workers. They get ``loss_of(describe_run(...))``, and pass their seconds to ``spend``."""

    def __init__(self, loss_of, spend):
        self.loss_of = loss_of
        self.spend = spend

    def train_stack(self, simulations, *_):
        cost = self._cost_of(simulations[0])
        further = len(simulations) - 1
        if further and cost.further is None:
            self.spend(CHECK_SECONDS)
            return NotStackable("their clients keep too much"), [], 0.0
        seconds = cost.alone + further * (cost.further or 0)
        self.spend(seconds)
        return list(map(self._metrics_of, simulations)), [], seconds

    def train_compared(self, simulation, *_):
        self.spend(self._cost_of(simulation).compared)
        return self._metrics_of(simulation)

    def can_split(self, simulations):
        self.spend(CHECK_SECONDS * len(simulations))
        return True  # ``print_costs`` checks that

    def _cost_of(self, simulation):
        return COSTS.get(describe_run(simulation)[0], COSTS["FedAvg"])

    def _metrics_of(self, simulation):
        losses = [2.3, self.loss_of(describe_run(simulation))]
        columns = {"round": [0, 60], "bits_up": [0, 1e10], "client_updates": [0, 6000], "seconds": [0, 1]}
        return pd.DataFrame(columns | {"loss": losses, "val_loss": losses, "accuracy": [0.1, 0.9]})


def run_study(runner, calls, tune, tell=None):
    """Run the study with these fields of ``tune``, and return its trials."""
    with (
        mock.patch.multiple(
            run_searches, choose_hardware=lambda *_: runner.hardware, PoolRunner=lambda *_: runner
        ),
        mock.patch.multiple(
            run_stack_with_fallback, _train=calls.train_stack, can_split_bit_exactly=calls.can_split
        ),
        mock.patch.object(run_in_own_folder, "_train", calls.train_compared),
    ):
        study = read_study(f"study.tune={tune}").run(None, tell=tell)
    assert not study.tuning.failed, study.tuning.failed[0].error
    return study.tuning.trials().drop(columns=["seconds", "wall_seconds"])


def run_virtually(loss_of, workers, tune, divides=True, tell=None):
    """Return the study's seconds on the virtual clock, and its trials."""
    spent = []
    runner = VirtualRunner(workers, lambda *_: spent.pop())
    if not divides:
        runner.count_free_workers = lambda: 0
    trials = run_study(runner, Calls(loss_of, spent.append), tune, tell)
    return runner.now(), trials


def print_table(loss_of, repeats=5):
    rows = {
        "default, one worker": (1, {}, True),
        "default, whole stacks": (64, {}, False),
        "default": (64, {}, True),
        f"at_once: {WIDE}": (64, {"at_once": WIDE}, True),
        f"at_once: {WIDE}, one worker": (1, {"at_once": WIDE}, True),
    }
    serial = None
    for name, (workers, tune, divides) in rows.items():
        jobs = [run_virtually(loss_of, workers, tune | {"seed": seed}, divides) for seed in range(repeats)]
        seconds = np.array([seconds for seconds, _ in jobs])
        if serial is None:
            serial = seconds
        runs = np.mean([len(trials) for _, trials in jobs])
        print(
            f"{name}: {runs:.0f} runs to tune, {seconds.mean():.0f} s, speed-up {serial.mean() / seconds.mean():.1f}; "
            f"by seed of the search {(serial / seconds).round(1)}",
            flush=True,
        )


def sleep(factor, seconds):
    time.sleep(factor * seconds)
    return os.getpid()


def confirm_on_ray(loss_of, seconds=120):
    """Run the default job with its costs scaled so that the virtual clock expects so many seconds."""
    import ray

    from raysim._actors.cluster import start_local_ray

    losses = {}
    tune = {"seed": 0}
    serial, expected = run_virtually(lambda run: losses.setdefault(run, loss_of(run)), 1, tune)
    virtual, _ = run_virtually(loss_of, RAY_WORKERS, tune)
    factor = seconds / virtual
    launched = time.monotonic()
    start_local_ray.start(RAY_WORKERS)
    with contextlib.ExitStack() as stack:
        stack.callback(ray.shutdown)
        runner = PoolRunner(rs.Placement(), Hardware(most=RAY_WORKERS))
        calls = Calls(losses.__getitem__, functools.partial(sleep, factor))
        wait = functools.partial(calls.can_split, range(round(2 / CHECK_SECONDS)))
        started = set()
        while len(started) < RAY_WORKERS:
            started.update(runner.each(runner.call, [lambda: wait() and os.getpid()] * RAY_WORKERS))
        begun = time.monotonic()
        reported = []
        trials = run_study(runner, calls, tune, lambda _: reported.append(time.monotonic()))
    pd.testing.assert_frame_equal(trials, expected)
    real = reported[-1] - begun
    print(f"virtual clock: {seconds} s, speed-up {serial / virtual:.1f}")
    print(
        f"Ray: {real:.0f} s, speed-up {factor * serial / real:.1f}, after {begun - launched:.0f} s to start"
    )


def count_cpu_seconds(function, *arguments, **options):
    begun = time.process_time()
    function(*arguments, **options)
    return time.process_time() - begun


def print_costs(folder):
    """Print the CPU times of a worker that has read the data and loaded the compiled loops."""
    study = read_study(f"data.root={folder}", "placement.threads=1")
    train = functools.partial(count_cpu_seconds, run_together.run_group, tell=str, may_divide=True)
    for label in COSTS:
        base = study.tuning.variants[label].definition.base
        trials = [base.replaced({"local.optimizer.lr": lr}) for lr in (0.06, 0.08, 0.1)]
        further = None
        with PreparationCache().active():
            train([base.replaced(rounds=2)])
            assert splittable_stacks.can_split_bit_exactly(trials) == splittable_stacks.is_splittable_config(
                base
            )
            check = count_cpu_seconds(splittable_stacks.can_split_bit_exactly, trials) / 3
            alone = train(trials[:1])
            with contextlib.suppress(NotStackable):
                further = (train(trials) - alone) / 2
            compared = study.variants[label]
            compared.replaced(rounds=2).run(None, progress=False)
            print(label, Cost(count_cpu_seconds(compared.run, None, progress=False), alone, further), check)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("mode", choices=["table", "ray", "costs"])
    parser.add_argument("mnist", help="the folder that holds MNIST/raw")
    arguments = parser.parse_args()
    if arguments.mode == "costs":
        print_costs(arguments.mnist)
        return
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "mnist.npz")
        tasks.write_small_mnist(arguments.mnist, file)
        condition = tasks.Condition(
            rs.data.Npz(str(file)), clients=100, cohort=20, rounds=30, steps=3, alpha=0.3
        )
        measure = print_table if arguments.mode == "table" else confirm_on_ray
        measure(functools.partial(train_small, condition))


if __name__ == "__main__":
    main()
