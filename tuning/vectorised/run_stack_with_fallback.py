"""Trains a group of runs as one vectorised batch (a stack), and falls back to single runs if that fails.

Floating-point rounding depends on which runs share a batch. A group is therefore stored as a whole, and has the same
members on any cluster. Only a divisible group, whose runs give the same bits in any subset, is spread over idle
workers.
"""

from __future__ import annotations

import contextlib
import functools
import shutil
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd

from raysim._coordinator.job_task_context import defer_signals
from raysim._coordinator.replay.digests import KEY
from raysim._core.seeds import NOISE_KEY
from raysim._experiment.result import run_name
from raysim._experiment.simulation import Simulation
from raysim._jobs.runner import Runner
from raysim._jobs.trial_checkpoints import STATE, checkpoint_folder

from . import run_together
from .eligibility import stackable_groups
from .merge_hyperparameters import NotStackable
from .population import Progress, make_subtask_progress
from .run_group import SEED, Tell
from .splittable_stacks import can_split_bit_exactly, is_splittable_config
from .vectorise_user_rules import needs_runtime_guard

Outcome = pd.DataFrame | Exception
"""The metrics of a run, or the error with which it has failed."""


class PlannedRun(NamedTuple):
    """A run to be trained: its key in a ``RunResultSink``, its experiment, and the unique name of its checkpoint."""

    key: Any
    simulation: Simulation
    identity: str = ""


def _describe_run(run: PlannedRun) -> str:
    sim = run.simulation
    return f"{run_name(None, sim)}, batch size {sim.local.batch_size}, {sim.local.optimizer}, seed {sim.seed}"


@dataclass(frozen=True)
class RunResultSink:
    """The callbacks that receive the results and messages of a search's runs, and the folder for their checkpoints.

    Args:
        keep: called with the outcomes, by key, of runs that end together, and with the seconds per run.
        folder: the folder for checkpoints; None writes none.
        tell: called with notes on how runs train.
        describe: returns the words for a run in messages.
        announces_stacks: whether these notes say which runs were vectorised.
    """

    keep: Callable[[dict[Any, Outcome], float], object]
    folder: Path | None = None
    tell: Tell = lambda _: None
    describe: Callable[[PlannedRun], str] = _describe_run
    announces_stacks: bool = False

    def announce(self, stack: Sequence[Simulation]) -> None:
        """Say that runs were vectorised, if that is wanted."""
        if self.announces_stacks and len(stack) > 1:
            self.tell(run_together.describe_vectorised_group(stack))


def run_vectorised_group(
    runner: Runner,
    runs: Sequence[PlannedRun],
    store: RunResultSink,
    watch: Progress | None = None,
    may_divide: bool = False,
) -> None:
    """Train one group from ``stackable_groups`` as a vectorised batch, and pass its outcomes to ``store``.

    Args:
        runner: the job's runner, which executes the training.
        runs: the group.
        store: receives the outcomes.
        watch: called with the fraction done, if the runs train in this process.
        may_divide: train as a divisible stack if possible. That rounds differently, so only the job may decide it.
    """

    def run_alone(run: PlannedRun) -> None:
        run_vectorised_group(runner, [run], store, may_divide=may_divide)

    if len(runs) > 1 and _should_split_across_workers(runner, runs, store, may_divide):
        runner.each(run_alone, runs)
        return
    folder = _group_checkpoint_folder(runner, runs, store)
    if folder and any((folder / STATE).glob(f"{SEED}*")):
        may_divide = False  # it began as a single run
    simulations = [runner.hardware.with_device_applied(run.simulation) for run in runs]
    signals = contextlib.nullcontext() if runner.has_workers else defer_signals()
    with signals:
        try:
            train = functools.partial(
                _train, simulations, None if runner.has_workers else watch, folder, may_divide
            )
            tables, notes, seconds = runner.call(train, name=_describe_group(runs, store))
        except Exception as error:
            tables, notes, seconds = error, [], 0.0
        for line in notes:
            store.tell(line)
        if isinstance(tables, list):
            store.announce(simulations)
            store.keep({run.key: table for run, table in zip(runs, tables, strict=True)}, seconds / len(runs))
        elif len(runs) == 1 and may_divide and _may_succeed_alone(runs[0], tables):
            del tables
            run_vectorised_group(runner, runs, store, watch)
        elif len(runs) == 1:
            store.keep({runs[0].key: tables}, seconds)
        else:  # alone, each run shows whether it caused the error
            store.tell(run_together.describe_group_failure(len(runs), tables))
            del tables  # its traceback holds the stack's memory
            runner.each(run_alone, runs)
        if folder:
            shutil.rmtree(folder, ignore_errors=True)


def _may_succeed_alone(run: PlannedRun, error: Exception) -> bool:
    """Return whether a run that failed in vectorised mode is worth repeating as an ordinary run.

    A user's rule that does not declare ``stacks`` may raise any error if it uses something that this mode lacks.
    """
    return isinstance(error, NotStackable) or needs_runtime_guard(run.simulation.rule)


def _describe_group(runs: Sequence[PlannedRun], store: RunResultSink) -> str:
    others = f", and {len(runs) - 1} more in its group" if len(runs) > 1 else ""
    return f"the trial {store.describe(runs[0])}{others}"


def _group_checkpoint_folder(runner: Runner, runs: Sequence[PlannedRun], store: RunResultSink) -> Path | None:
    return checkpoint_folder(store.folder, repr([runner.hardware.device, *(run.identity for run in runs)]))


def _has_checkpoint(runner: Runner, runs: Sequence[PlannedRun], store: RunResultSink) -> bool:
    folder = _group_checkpoint_folder(runner, runs, store)
    return folder is not None and (folder / STATE).exists()


def _should_split_across_workers(
    runner: Runner, runs: Sequence[PlannedRun], store: RunResultSink, may_divide: bool
) -> bool:
    """Return whether to give each run its own worker. That costs more in total, so it needs enough idle workers.

    Interrupted runs keep the grouping that they began with, so that they can use their checkpoints.
    """
    if any(_has_checkpoint(runner, [run], store) for run in runs):
        return True
    if not may_divide or runner.count_free_workers() < len(runs) or _has_checkpoint(runner, runs, store):
        return False
    simulations = [runner.hardware.with_device_applied(run.simulation) for run in runs]
    if not all(map(is_splittable_config, simulations)):
        return False
    try:  # on a worker, since this machine may lack the memory for the data
        divisible = runner.call(functools.partial(can_split_bit_exactly, simulations))
    except Exception:  # the runs report it
        return False
    return divisible and runner.count_free_workers() >= len(runs)


def _train(
    simulations: list[Simulation], watch: Progress | None, folder: Path | None, may_divide: bool
) -> tuple[list[pd.DataFrame] | Exception, list[str], float]:
    notes: list[str] = []
    begin = time.monotonic()
    try:
        tables = run_together.run_group(simulations, notes.append, watch, folder, may_divide)
    except NotStackable as refusal:  # raising it would get the worker replaced
        return refusal, notes, 0.0
    return tables, notes, time.monotonic() - begin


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
    store = RunResultSink(
        lambda ended, _: outcomes.update(ended), None, tell or (lambda _: None), announces_stacks=True
    )
    for group, reason in stackable_groups(simulations):
        if reason and len(group) == 1:
            store.tell(f"1 experiment runs by itself: {reason}.")
        group_progress = make_subtask_progress(watch, len(outcomes), len(group), len(simulations))
        run_vectorised_group(Runner(), [PlannedRun(i, simulations[i]) for i in group], store, group_progress)
    return [metrics_or_raise(outcomes[i]) for i in range(len(simulations))]


def metrics_or_raise(outcome: Outcome) -> pd.DataFrame:
    """Return a run's metrics, or raise its error."""
    if isinstance(outcome, Exception):
        raise outcome
    if NOISE_KEY in outcome.attrs.get(KEY, ""):  # pandas would write the secret into the user's Parquet files
        table = outcome.copy()
        del table.attrs[KEY]
        return table
    return outcome
