"""Trains a stack for a job, or its runs one by one if it fails.

A stack rounds differently from a part of it. So it is stored as a whole, and is the same on any cluster.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd

from raysim.runtime.jobs.calls import defer_signals
from raysim.runtime.jobs.checkpoints import checkpoint_folder
from raysim.runtime.jobs.runner import Runner
from raysim.simulation import Simulation

from . import population
from .limits import stackable_groups
from .merging import NotStackable
from .population import Progress, Tell

Outcome = pd.DataFrame | Exception
"""The metrics of a run, or the error with which it has failed."""


class PlannedRun(NamedTuple):
    """A run with its key in a store, and a text that differs for any other run, to name its checkpoint."""

    key: Any
    simulation: Simulation
    identity: str = ""


@dataclass(frozen=True)
class Store:
    """Where a search keeps its runs.

    Args:
        keep: called with the outcomes of runs that end together by their keys, and the seconds of each.
        folder: for checkpoints; None for none.
        tell: called with notes on how runs train.
    """

    keep: Callable[[dict[Any, Outcome], float], object]
    folder: Path | None = None
    tell: Tell = lambda _: None


def run_stack(
    runner: Runner, runs: Sequence[PlannedRun], store: Store, watch: Progress | None = None
) -> None:
    """Train a group of ``stackable_groups``, and store its outcomes; ``watch`` hears of progress in this process."""
    simulations = [runner.hardware.place_run(run.simulation) for run in runs]
    identity = repr([runner.hardware.device, *(run.identity for run in runs)])
    signals = contextlib.nullcontext() if runner.has_workers else defer_signals()
    with signals, checkpoint_folder(store.folder, identity) as folder:
        try:
            tables, notes, seconds = runner.call(
                functools.partial(_train, simulations, None if runner.has_workers else watch, folder)
            )
        except Exception as error:
            tables, notes, seconds = error, [], 0.0
        for line in notes:
            store.tell(line)
        if isinstance(tables, list):
            store.keep({run.key: table for run, table in zip(runs, tables, strict=True)}, seconds / len(runs))
        elif len(runs) == 1:
            store.keep({runs[0].key: tables}, seconds)
        else:  # alone, each run shows whether the fault is its own
            store.tell(population.describe_failure(len(runs), tables))
            del tables  # its traceback holds the stack's memory
            runner.each(lambda run: run_stack(runner, [run], store), runs)


def _train(
    simulations: list[Simulation], watch: Progress | None, folder: Path | None
) -> tuple[list[pd.DataFrame] | Exception, list[str], float]:
    notes: list[str] = []
    begin = time.monotonic()
    try:
        return population.run_group(simulations, notes.append, watch, folder), notes, time.monotonic() - begin
    except NotStackable as refusal:  # raising it would get the worker replaced
        return refusal, notes, 0.0


def run_all(
    simulations: Sequence[Simulation], tell: Tell | None = None, watch: Progress | None = None
) -> list[pd.DataFrame]:
    """Run experiments in this process, those that differ only in numbers as one stack; return their metrics in order.

    Args:
        simulations: the experiments. Different seeds form different stacks.
        tell: called with a message that says which experiments train together, and why others do not.
        watch: called with the share of the work that is done, from 0 to 1.
    """
    outcomes: dict[int, Outcome] = {}
    store = Store(lambda ended, _: outcomes.update(ended), None, tell or (lambda _: None))
    for group, reason in stackable_groups(simulations):
        if reason and len(group) == 1:
            store.tell(f"1 experiment runs by itself: {reason}.")
        part = population.part_of(watch, len(outcomes), len(group), len(simulations))
        run_stack(Runner(), [PlannedRun(i, simulations[i]) for i in group], store, part)
    return [metrics_of(outcomes[i]) for i in range(len(simulations))]


def metrics_of(outcome: Outcome) -> pd.DataFrame:
    """Return a run's metrics, or raise its error."""
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
