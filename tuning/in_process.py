"""Run a sweep without Ray Tune, with runs that can train together as stacks."""

from __future__ import annotations

import functools
import itertools
import time
import traceback
import warnings
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from raysim.core.interfaces import DataError
from raysim.core.plugin import ConfigError
from raysim.runtime.listeners.warning_once import each_warning_once
from raysim.runtime.preparation.reuse import Reuse
from raysim.runtime.processes import AS_PLACED, HERE, Hardware, on_workers, processes

from .definition import SweepDefinition
from .earlier.runs import warn_of_earlier
from .population import population
from .population.limits import divide_stacks
from .records import Run, rows_of, status_of
from .results.progress import Watch
from .results.ranking import budget_of
from .sweep_work import Key, stacks_of

_USUAL = (
    "loss",
    "accuracy",
    "train_loss",
    "client_updates",
    "bits_up",
    "bits_down",
    "seconds",
    "examples_seen",
)


def try_metric(definition: SweepDefinition) -> None:
    """Run one round to check an unusual metric before all runs start.

    Raises:
        ConfigError: the metric is not measured, or its direction is unknown.
        KeyboardInterrupt: on Ctrl-C.
    """
    place = definition.base.placement
    budget = budget_of(definition.block.at)
    is_usual = definition.block.metric in _USUAL and (budget is None or budget[0] in (*_USUAL, "round"))
    if not is_usual and not place.actors and not on_workers(place):
        point = definition.first_point
        rows: list[dict[str, Any]] = []
        try:
            one = definition.simulation(point).replaced(rounds=1, evaluate_every=1, loggers=())
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # the runs give their own
                rows = rows_of(one.run(None).uninterrupted().metrics)
        except Exception:  # the runs will fail in the same way, and report it
            pass
        if status_of(rows) == "finished":
            definition.require_metric(_columns(rows))
    definition.require_direction()


def run(
    definition: SweepDefinition,
    kept: list[Run],
    keep: Callable[[Run], None],
    watch: Watch,
    hardware: Hardware = AS_PLACED,
) -> None:
    """Run the remaining runs of a sweep.

    Args:
        definition: the sweep.
        kept: runs that ended earlier.
        keep: called with each run that ends.
        watch: the progress display.
        hardware: what the runs train on.

    Raises:
        ConfigError: no run measures the metric.
        KeyboardInterrupt: on Ctrl-C.
    """
    warn_of_earlier(definition, kept)
    stacks = stacks_of(definition, {run.key for run in kept if run.status != "failed"}, watch.once)
    with (
        processes(definition.base.placement, watch.say, hardware) as there,
        Reuse().active(),
        each_warning_once(watch.warn if watch.has_output else None),
    ):
        if there is HERE:
            results = (_ran(definition, stack, hardware, watch) for stack in stacks)
        else:
            stacks = divide_stacks(stacks, there.room) if hardware.share else stacks
            calls = [functools.partial(_ran_elsewhere, definition, stack, hardware) for stack in stacks]
            results = (_show_notes(runs, notes, watch) for _, (runs, notes) in there.each(calls))
        for finished in itertools.chain.from_iterable(results):
            if finished.status == "finished":
                definition.require_metric(_columns(finished.rows))
            keep(finished)


def _ran_elsewhere(
    definition: SweepDefinition, jobs: Sequence[Key], hardware: Hardware
) -> tuple[list[Run], list[str]]:
    """Return the runs of a stack, and its notes."""
    notes: list[str] = []
    return list(_ran(definition, jobs, hardware, Watch(definition, [], tell=notes.append))), notes


def _show_notes(runs: list[Run], notes: list[str], watch: Watch) -> list[Run]:
    """Show the notes of runs, and return the runs."""
    for line in notes:
        watch.once(line)
    return runs


def _ran(definition: SweepDefinition, jobs: Sequence[Key], hardware: Hardware, watch: Watch) -> Iterator[Run]:
    """Yield the runs of a stack as they end."""
    name, waiting = ",".join(f"{i}/{seed}" for i, seed in jobs), iter(jobs)
    simulations = [hardware.place_run(definition.simulation(definition.points[i], seed)) for i, seed in jobs]
    left, begin = len(jobs), time.monotonic()
    # Those that have ended are counted by the display itself.
    progress = lambda share: watch.report_progress(name, 1 - (1 - share) * len(jobs) / left, left)
    progress(0.0)
    for outcomes in population.run_group(simulations, watch.once, progress):
        watch.gone(name)
        left -= len(outcomes)
        seconds = (time.monotonic() - begin) / len(outcomes)
        for outcome, (i, seed) in zip(outcomes, waiting, strict=False):
            if isinstance(outcome, Exception):
                yield Run(
                    i, seed, definition.points[i], "failed", seconds=seconds, error=_error_text(outcome)
                )
            else:
                rows = rows_of(outcome)
                yield Run(i, seed, definition.points[i], status_of(rows), rows, seconds)
        begin = time.monotonic()


def _error_text(error: Exception) -> str:
    """Return an error's traceback, or only its message if that is written for users."""
    if isinstance(error, (ConfigError, DataError)):
        return str(error)
    return "".join(traceback.format_exception(error))


def _columns(rows: list[dict[str, Any]]) -> list[str]:
    return list(dict.fromkeys(name for row in rows for name in row))
