"""Run a sweep without Ray Tune, with runs that can train together as stacks."""

from __future__ import annotations

import functools
import time
import traceback
import warnings
from collections.abc import Iterator, Sequence
from typing import Any

from raysim.core.interfaces import DataError
from raysim.core.plugin import ConfigError
from raysim.report.judging import budget_of, rows_of
from raysim.runtime.listeners.warning_once import each_warning_once
from raysim.runtime.preparation.reuse import Reuse
from raysim.runtime.processes import AS_PLACED, HERE, Hardware, Processes, on_workers, processes

from .definition import Key, SweepDefinition
from .earlier.runs import warn_of_earlier
from .population import population
from .population.limits import divide_stacks
from .records import Run, status_of
from .results.progress import Watch
from .sweep_work import OpenSweep, special_cases_first, stacks_of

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
                rows = rows_of(one.run(None, progress=False).uninterrupted().metrics)
        except Exception:  # the runs will fail in the same way, and report it
            pass
        if status_of(rows) == "finished":
            definition.require_metric(_columns(rows))
    definition.require_direction()


def run(sweeps: Sequence[OpenSweep], hardware: Hardware = AS_PLACED) -> None:
    """Run the remaining runs of sweeps that are placed alike, stage by stage.

    Raises:
        ConfigError: no run measures the metric.
        KeyboardInterrupt: on Ctrl-C.
    """
    for sweep in sweeps:
        warn_of_earlier(sweep.definition, sweep.runs)
    tried = {sweep: {run.key for run in sweep.runs if run.status != "failed"} for sweep in sweeps}
    watch = sweeps[0].watch
    with (
        processes(sweeps[0].definition.base.placement, watch.say, hardware) as there,
        Reuse().active(),
        each_warning_once(watch.warn if watch.has_output else None),
    ):
        going_on = sweeps
        while going_on:
            stacks = [
                (sweep, stack)
                for sweep in going_on
                for stack in stacks_of(sweep.definition, tried[sweep], watch.once)
            ]
            for sweep, finished in _run_stacks(stacks, there, hardware):
                if finished.status == "finished":
                    sweep.definition.require_metric(_columns(finished.rows))
                sweep.keep(finished)
            # Also those that had no stage before: they may have waited for their special cases.
            going_on = [sweep for sweep in special_cases_first(sweeps) if sweep.add_stage()]
            tried = {sweep: {run.key for run in sweep.runs} for sweep in going_on}


def _run_stacks(
    stacks: list[tuple[OpenSweep, Sequence[Key]]], there: Processes, hardware: Hardware
) -> Iterator[tuple[OpenSweep, Run]]:
    """Yield each run with its sweep as it ends."""
    if there is HERE:
        for sweep, stack in stacks:
            yield from ((sweep, run) for run in _ran(sweep.definition, stack, hardware, sweep.watch))
        return
    if hardware.share:
        pieces = divide_stacks(([(sweep, key) for key in stack] for sweep, stack in stacks), there.room)
        stacks = [(piece[0][0], [key for _, key in piece]) for piece in pieces]
    calls = [functools.partial(_ran_elsewhere, sweep.definition, stack, hardware) for sweep, stack in stacks]
    for i, (runs, notes) in there.each(calls):
        sweep = stacks[i][0]
        for line in notes:
            sweep.watch.once(line)
        yield from ((sweep, run) for run in runs)


def _ran_elsewhere(
    definition: SweepDefinition, jobs: Sequence[Key], hardware: Hardware
) -> tuple[list[Run], list[str]]:
    """Return the runs of a stack, and its notes."""
    notes: list[str] = []
    return list(_ran(definition, jobs, hardware, Watch(definition, [], tell=notes.append))), notes


def _ran(definition: SweepDefinition, jobs: Sequence[Key], hardware: Hardware, watch: Watch) -> Iterator[Run]:
    """Yield the runs of a stack as they end."""
    name, waiting = ",".join(f"{i}/{seed}" for i, seed in jobs), iter(jobs)
    simulations = [hardware.place_run(definition.planned_run(definition.points[i], seed)) for i, seed in jobs]
    left, begin = len(jobs), time.monotonic()
    # Those that have ended are counted by the display itself.
    progress = lambda share: watch.report_progress(name, 1 - (1 - share) * len(jobs) / left, left)
    progress(0.0)
    # An adaptive search has a stack in every stage, which is no news.
    usual = population.describe_stack(simulations) if definition.search else ""
    tell = lambda line: line != usual and watch.once(line)
    for outcomes in population.run_group(simulations, tell, progress):
        left -= len(outcomes)
        seconds = (time.monotonic() - begin) / len(outcomes)
        for shown, (outcome, (i, seed)) in enumerate(zip(outcomes, waiting, strict=False), 1):
            watch.gone(name)
            if shown < len(outcomes):  # the others are done too, which the time left must know
                watch.report_progress(name, 1.0, len(outcomes) - shown)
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
