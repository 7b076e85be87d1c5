"""Describes the stored runs of a sweep to the job's ``Replay``, which decides whether they still fit."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from pathlib import Path

from raysim._coordinator.replay.judging import StoredRun
from raysim._experiment.config.diff_experiments import CodeChange
from raysim._jobs import stored_runs

from ..search import spaces
from ..sweeps.definition import SweepDefinition
from ..sweeps.rounds_within_budget import experiment_of_run
from ..vectorised.run_together import repeat_as_stored
from .run_records import Run

CURE = "Undo the change; start again with --fresh (in Python fresh=True); or choose another --folder."


def require_fitting_runs(
    definition: SweepDefinition, runs: Sequence[tuple[Run, list[CodeChange]]], folder: Path | str
) -> bool:
    """Refuse a sweep's runs, each given with the changes in the record of its code, unless today's code gives them.

    Returns:
        Whether some were repeated whole, so that their digests have today's record of inputs.
    """
    described = (_describe_run(definition, run, changes, folder) for run, changes in runs)
    return stored_runs.require_fit(described, CURE, repeat_as_stored)


def _describe_run(
    definition: SweepDefinition, run: Run, changes: list[CodeChange], folder: Path | str
) -> StoredRun:
    """Under population-based training, only the rows before a trial takes another's model are its own."""
    point = definition.initial_points[run.trial] if definition.uses_pbt else run.values
    name = f"{spaces.label(point)}, seed {run.seed}".lstrip(", ")
    return StoredRun(
        name=f"the run with {name} in {folder}",
        build=functools.partial(experiment_of_run, definition, point, run.seed, run.length),
        rows=run.rows[:1] if definition.uses_pbt else run.rows,
        digests=run.replay,
        seconds=run.seconds * max(1, definition.base.placement.actors),
        device=run.device or "cpu",
        changes=changes,
        is_own_course=not definition.uses_pbt,
    )
