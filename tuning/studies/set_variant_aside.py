"""Moves a variant's results out of the way, so that a study repeats it alone."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path

from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.plugin import ConfigError
from raysim._jobs.event_reporting import notify
from raysim._jobs.study import run_folders
from raysim._jobs.study.stored_cells import list_stored_cells
from raysim._jobs.study.study_record import read_record, write_record

from .plan import StudyPlan

FOLDER = "set_aside"


def add_redo_hint(error: StaleRuns, variant: str | None, root: Path | str | None) -> ConfigError:
    """Return an error that says how to repeat a variant alone, where that is possible."""
    if variant is None or not isinstance(root, Path):
        return error
    return ConfigError(
        f"{error.finding} To repeat this variant alone and set its old results aside, add "
        f"--redo {shlex.quote(variant)} (in Python redo={variant!r}). "
        "To repeat all, use --fresh (in Python fresh=True) or another --folder."
    )


def archive_variant_results(plan: StudyPlan, root: Path | str, redo: Collection[str]) -> None:
    """Move away the results of some variants or single cells, with those of their ablations and sensitivity."""
    if isinstance(root, str):
        raise ConfigError(
            f"--redo moves folders on disk only. Move the variant's folders in {root} yourself."
        )
    labels = [
        cell.label for label in labels_to_redo(redo, plan.variant_names()) for cell in plan.family(label)
    ]
    if plan.tuning is not None:
        plan.tuning.require_unlocked_folder(root / run_folders.TUNING)
    aside = set_aside(root, labels, {label: cell.slug for label, cell in plan.cells.items()})
    if aside:
        if (record := read_record(root)) and record.is_tuned:  # its headroom is that of the earlier trials
            write_record(replace(record, look=0, tuning=None, earlier=None), root)
        notify(
            f"The earlier results are now in {aside}. If this command is stopped, continue without --redo."
        )


def labels_to_redo(redo: Collection[str], names: Mapping[str, str]) -> list[str]:
    """Return the labels that some variants or single cells stand for, given each label's variant."""
    for name in redo:
        if name not in names and name not in names.values():
            known = ", ".join(dict.fromkeys(names.values()))
            raise ConfigError(f"--redo names {name!r}, which is no variant. Known: {known}.")
    return [label for label, name in names.items() if label in redo or name in redo]


def set_aside(root: Path, labels: Collection[str], slugs: Mapping[str, str]) -> Path | None:
    """Move the runs and the tuning of some labels to a new folder, and return that; None if there are none.

    Raises:
        ConfigError: one of them is running, or cannot be moved.
    """
    by_slug = {slug: label for label, slug in slugs.items()}
    usual = [slugs[label] for label in labels]
    runs = []
    for cell in list_stored_cells(root):
        label = by_slug.get(cell.folder) or (cell.label in slugs and cell.label)
        if label in labels if label else cell.is_named(usual):
            runs += map(Path, cell.places.values())
    if running := next((place for place in runs if run_folders.state(place) == "running"), None):
        raise ConfigError(
            f"{running} is running. Stop its study first; if that has ended, move this folder away."
        )
    places = [*runs, *filter(Path.exists, {root / run_folders.TUNING / slugs[label] for label in labels})]
    aside = next(path for i in itertools.count(1) if not (path := root / FOLDER / str(i)).exists())
    for place in places:
        try:
            target = aside / place.relative_to(root)
            target.parent.mkdir(parents=True, exist_ok=True)
            place.rename(target)
        except OSError as error:
            raise ConfigError(f"{place} cannot be set aside: {error}.") from None
    return aside if places else None
