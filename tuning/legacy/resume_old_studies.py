"""Resumes sweeps and tuned studies of releases up to format 6 as they began, and warns where that was wrong."""

from __future__ import annotations

import contextlib
import copy
import re
import warnings
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim._coordinator.legacy.reused_run_warnings import is_format_without_adjustments
from raysim._core.plugin import ConfigError
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.fit_schedules_to_length import is_cut_short_by_budget
from raysim._jobs.study.legacy.resume_old_studies import CUT, warn_of_legacy_differences

from ..search.default_ranges import is_rate_replaced
from ..storage.run_records import Run
from ..storage.sweep_folder import Folder

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition


def is_earlier(runs: Iterable[Run]) -> bool:
    """Return whether a release up to 0.6 made one of these runs."""
    return any(is_format_without_adjustments(run.format) and run.status != "failed" for run in runs)


def legacy_spaces(place: Path | str) -> dict[str, Any] | None:
    """Return the spaces of the sweep in a folder, if a release up to 0.6 began it; else None."""
    stored = Folder(place)
    with contextlib.suppress(ConfigError, KeyError, TypeError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # damage is reported when the sweep is read
        if stored.exists and is_earlier(stored.runs()):
            return dict(config.read_yaml(stored.text())["sweep"]["over"])
    return None


def with_legacy_trial_count(definition: SweepDefinition, place: Path | str) -> SweepDefinition:
    """Return a study's tuning with the fixed number of trials, if it began when that was the default."""
    stored = Folder(place)
    with contextlib.suppress(ConfigError, KeyError, TypeError):  # damage is reported when the sweep is read
        if definition.sampler and stored.exists and not config.read_yaml(stored.text())["sweep"]["samples"]:
            definition = copy.copy(definition)
            definition.block = replace(definition.block, samples=None)
    return definition


def describe_tuned_field_changes(
    experiment: Simulation, stored: Collection[str], tuned: Collection[str], fixed: Collection[str]
) -> Iterator[str]:
    """Yield how the fields that were tuned differ from those that are now, without the user's own edits."""
    for path in stored:
        if path in fixed:
            yield f"{path} was tuned, although the variant or its condition sets it"
        elif path not in tuned and path.startswith("local.optimizer.lr") and is_rate_replaced(experiment):
            yield f"{path} was tuned, although it has no effect"
    for path in tuned:
        if path not in stored and re.fullmatch(r"local\.(layers\.\d+\.lr.*|.*_lr(\.\d+)?)", path):
            yield f"the learning rate {path} was not tuned"


def has_budget_truncated_runs(definition: SweepDefinition, runs: Iterable[Run]) -> bool:
    """Return whether a budget ended runs of a release up to 0.6 before their noise or a schedule was due."""
    by_trial = {
        run.trial: run
        for run in runs
        if is_format_without_adjustments(run.format) and run.status == "finished"
    }
    with contextlib.suppress(ConfigError):  # parts exist in Python only
        return any(
            is_cut_short_by_budget(definition.within_budget(run.values), _rows_within_budget(run, definition))
            for run in by_trial.values()
        )
    return False


def _rows_within_budget(run: Run, definition: SweepDefinition) -> list[Any]:
    block = definition.block
    return run.deciding_rows(block.metric, definition.mode, block.at) if definition.budget else run.rows


def drop_evaluation_changes(changes: list[config.Difference], runs: Iterable[Run]) -> list[config.Difference]:
    """Leave out changes of the rounds of evaluation, which variants now share. Runs with others are repeated."""
    periods = ("evaluate_every", "evaluation.every")
    if not is_earlier(runs) or not any(change.path in periods for change in changes):
        return changes
    return [
        change for change in changes if change.path not in periods and not change.path.endswith(".patience")
    ]


def keep_legacy_run_lengths(definition: SweepDefinition, runs: Collection[Run], folder: Path | str) -> None:
    """Let a sweep that a release up to 0.6 began run its experiments as they are written."""
    if not is_earlier(runs):
        return
    definition.fits_lengths = False
    if has_budget_truncated_runs(definition, runs):
        warn_of_legacy_differences(f"sweep in {folder}", [CUT])
