"""Time sweeps: ``raysim bench vectorised`` compares stacks with separate runs, and times Ray Tune's trials.

Stacks and separate runs take turns in one process, and the fastest turn of each counts. Only rounds are timed, without
loading data and building networks.
"""

from __future__ import annotations

import argparse
import tempfile
import warnings
from collections.abc import Callable
from dataclasses import replace

import numpy as np

from raysim._core.local_training_settings import Local
from raysim._experiment.simulation import Simulation
from raysim._tools.bench.timing_helpers import Stopwatch
from raysim._tools.bench.workloads import WORKLOADS, simulation
from raysim.data import Digits
from raysim.data.partitions import IID
from raysim.models import MLP
from raysim.optimizers import SGD

from ..sweep import Sweep, sweep
from ..vectorised import Population

TURNS = 3


def digits(lr: float) -> Simulation:
    """Return a small experiment, in which call overhead outweighs arithmetic."""
    return Simulation(
        data=Digits(),
        partition=IID(8),
        model=MLP(hidden=(32,)),
        local=Local(SGD(lr=lr), steps=5, batch_size=16),
        rounds=50,
        evaluate_every=50,
    )


def mlp() -> list[Simulation]:
    """Return the workload ``mlp`` of ``raysim bench`` with four learning rates, which is mostly arithmetic."""
    one = simulation(WORKLOADS["mlp"], actors=0, form="inplace", block=None, warm=0)
    optimizer = one.local.optimizer
    return [one.replaced(local=replace(one.local, optimizer=replace(optimizer, lr=lr)))  # type: ignore[type-var]
            for lr in (0.01, 0.02, 0.05, 0.1)]  # fmt: skip


def time_vectorised_vs_separate(name: str, simulations: list[Simulation]) -> str:
    """Compare the time of separate runs with that of a stack."""
    separate = lambda: sum(s.run(None, progress=False).uninterrupted().seconds for s in simulations)
    together = lambda: sum(r.seconds for r in Population(simulations).run())
    turns = [(separate(), together()) for _ in range(TURNS)]
    alone, stack = (min(column) for column in zip(*turns, strict=True))
    return (
        f"{name}: {len(simulations)} runs one by one {alone:.2f} s, vectorised {stack:.2f} s: "
        f"{stack / alone:.2f} times the time"
    )


def make_tiny_sweep_runner(**options: object) -> Callable[[str], Sweep]:
    """Return a function that runs 100 experiments of two rounds in a folder."""
    rates = np.geomspace(0.01, 0.5, 100).tolist()
    one = replace(digits(0.1), rounds=2, evaluate_every=2)
    over: dict[str, object] = {"local.optimizer.lr": rates}
    return lambda folder: sweep(one, over, folder=folder, progress=False, **options)  # type: ignore[arg-type]


def time_sweep(name: str, run: Callable[[str], Sweep]) -> str:
    """Time a sweep, including the start of Ray if it needs one."""
    with tempfile.TemporaryDirectory() as folder:
        stopwatch = Stopwatch()
        finished = run(f"{folder}/sweep")
        seconds = stopwatch.seconds()
    return f"{name}: {len(finished.runs)} trials in {seconds:.1f} s"


def main(arguments: list[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser("raysim bench vectorised", description=__doc__)
    parser.add_argument("what", nargs="*", default=["digits", "mlp", "trials", "tune"])
    say = lambda line: print(line, flush=True)  # noqa: T201
    warnings.simplefilter("ignore")
    measures: dict[str, Callable[[], str]] = {
        "digits": lambda: time_vectorised_vs_separate(
            "digits", [digits(lr) for lr in np.geomspace(0.001, 1, 32).tolist()]
        ),
        "mlp": lambda: time_vectorised_vs_separate("mlp", mlp()),
        "trials": lambda: time_sweep("trials, vectorised", make_tiny_sweep_runner(how="population")),
        "tune": lambda: time_sweep("trials, through Ray Tune", make_tiny_sweep_runner(how="tune")),
    }
    for what in parser.parse_args(arguments).what:
        say(measures[what]())


if __name__ == "__main__":
    main()
