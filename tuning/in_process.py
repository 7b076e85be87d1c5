"""Run a sweep without Ray Tune, with runs that can train together as stacks."""

from __future__ import annotations

import functools
import itertools
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

from raysim.core.interfaces import DataError
from raysim.core.plugin import ConfigError
from raysim.runtime.reuse import Reuse
from raysim.simulation import Simulation

from .definition import SweepDefinition
from .earlier_runs import warn_of_earlier
from .population import grouped, population
from .processes import on_workers, processes
from .progress import Watch
from .ranking import budget_of
from .records import Run, rows_of, status_of

Job = tuple[int, int, Simulation]
"""Number of the configuration, seed, experiment."""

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
            rows = rows_of(one.run(None).uninterrupted().metrics)
        except Exception:  # the runs will fail in the same way, and report it
            pass
        if status_of(rows) == "finished":
            definition.require_metric(_columns(rows))
    definition.require_direction()


def run(definition: SweepDefinition, kept: list[Run], keep: Callable[[Run], None], watch: Watch) -> None:
    """Run the remaining runs of a sweep.

    Args:
        definition: the sweep.
        kept: runs that ended earlier.
        keep: called with each run that ends.
        watch: the progress display.

    Raises:
        ConfigError: no run measures the metric.
        KeyboardInterrupt: on Ctrl-C.
    """
    warn_of_earlier(definition, kept)
    stacks = _remaining(definition, kept, watch)
    with processes(definition.base.placement, watch.say) as each, Reuse().active():
        if on_workers(definition.base.placement):
            calls = [functools.partial(_ran_elsewhere, definition, stack) for stack in stacks]
            results = (runs for _, runs in each(calls))
        else:
            results = (_ran(definition, stack, watch) for stack in stacks)
        for finished in itertools.chain.from_iterable(results):
            if finished.status == "finished":
                definition.require_metric(_columns(finished.rows))
            keep(finished)


def _remaining(definition: SweepDefinition, kept: list[Run], watch: Watch) -> Iterator[list[Job]]:
    """Stacks of the runs that have no result yet."""
    ended = {run.key for run in kept if run.status != "failed"}
    for seed in definition.seeds:
        jobs = [
            (i, seed, definition.simulation(point, seed))
            for i, point in enumerate(definition.points)
            if (i, seed) not in ended
        ]
        yield from _stacks(jobs, definition.block.chunk, watch)


def _stacks(jobs: list[Job], size: int, watch: Watch) -> Iterator[list[Job]]:
    """Jobs that can train together, in groups of at most ``size``, so that results are stored between them."""
    for group, reason in grouped([simulation for _, _, simulation in jobs]):
        if reason and len(group) == 1:
            watch.once(f"Not every run trains in a stack with others: {reason}.")
        yield from ([jobs[k] for k in group[i : i + size]] for i in range(0, len(group), size))


def _ran_elsewhere(definition: SweepDefinition, jobs: list[Job]) -> list[Run]:
    return list(_ran(definition, jobs, Watch(definition, [])))


def _ran(definition: SweepDefinition, jobs: list[Job], watch: Watch) -> Iterator[Run]:
    """Yield the runs of a stack as they end."""
    name, waiting = ",".join(f"{i}/{seed}" for i, seed, _ in jobs), iter(jobs)
    left, begin = len(jobs), time.monotonic()
    # Those that have ended are counted by the display itself.
    progress = lambda share: watch.running(name, 1 - (1 - share) * len(jobs) / left, left)
    progress(0.0)
    for outcomes in population.run_group([simulation for _, _, simulation in jobs], watch.once, progress):
        watch.gone(name)
        left -= len(outcomes)
        seconds = (time.monotonic() - begin) / len(outcomes)
        for outcome, (i, seed, _) in zip(outcomes, waiting, strict=False):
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
