"""Removes all that a study has stored in its folder, for a fresh start.

That includes seeds, variants and conditions which the study no longer has. What stays is the user's: other files,
single runs, copies under other names, the variants of a study with another name, and what ``redo`` has set aside.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from raysim._coordinator.listeners.logger_listener import IDS
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io, folder_lock
from raysim._experiment.storage.job_lock import lock_job_folder
from raysim._jobs.study import code_archive, colours, run_folders
from raysim._jobs.study.folder_names import suggest_folder_name
from raysim._jobs.study.stored_cells import list_stored_cells
from raysim._jobs.study.study_record import FILE, read_record

from ..storage.sweep_folder import VARIANTS
from ..variants.remove_variant_sweeps import remove_variant_sweeps
from . import set_variant_aside
from .plan import StudyPlan


def remove_study(plan: StudyPlan, root: Path | str) -> None:
    """Remove a study's runs, tuning and records from a folder that this process has locked.

    Raises:
        ConfigError: another process works on a part of it, or runs are behind a URL; then nothing is removed. Or a
            file cannot be deleted.
    """
    name = plan.settings.name
    slugs = {cell.slug for cell in plan.cells.values()} | _slugs_in_record(root, name)
    runs = list(_find_runs(root, name, slugs))
    if runs and isinstance(root, str):
        raise ConfigError(
            f"--fresh removes folders on disk only. Remove {root} yourself, or use another URL."
        )
    for place in runs:
        if run_folders.state(place) == "running" and (pid := folder_lock.other_living_owner(place)):
            raise ConfigError(f"Another process is running {place} (pid {pid}). Wait for it, or stop it.")
    try:
        _remove_tuning(run_folders.run_folder_in_study(root, run_folders.TUNING), name, slugs)
        for place in runs:
            folder_lock.remove_run(Path(place))
        if isinstance(root, Path):
            _remove_records(root)
    except OSError as error:
        raise ConfigError(f"The study in {root} cannot be deleted: {error}.") from None


def _slugs_in_record(root: Path | str, name: str) -> set[str]:
    """Return the folder names of the cells that the study had when it last ran, also of those that were interrupted."""
    record = read_record(root)
    if record is None or record.name != name:
        return set()
    return {*map(suggest_folder_name, record.list_labels()), *(cell.folder for cell in record.cells.values())}


def _find_runs(root: Path | str, name: str, slugs: set[str]) -> Iterator[Path | str]:
    """Yield the folders of the study's runs."""
    for cell in list_stored_cells(root):
        if cell.is_named(slugs) or (cell.facts.get("study") == name and not cell.is_copy):
            yield from cell.places.values()


def _remove_tuning(folder: Path | str, name: str, slugs: set[str]) -> None:
    if isinstance(folder, Path) and not (folder / VARIANTS).is_file():
        return
    with lock_job_folder(folder, "sweep"):
        remove_variant_sweeps(folder, [name], slugs)
    if isinstance(folder, Path) and file_io.list_folder(folder) == [VARIANTS]:
        (folder / VARIANTS).unlink()  # beside other files it stays, to show that the folder is the tuning's
        file_io.LocalFolder(folder.parent).remove_empty(folder.name)


def _remove_records(root: Path) -> None:
    """Remove the study's record, the ids in loggers, and the copies of code that no remaining run refers to."""
    if read_record(root):
        (root / FILE).unlink()
    with contextlib.suppress(ConfigError):  # a user's file of that name
        folder_lock.require_safe_root_folder(root)
        (root / IDS).unlink(missing_ok=True)
    records = [*root.glob(f"*/{colours.FILE}"), *root.glob(f"{set_variant_aside.FOLDER}/*/*/{colours.FILE}")]
    needed = {colours.read_variant_record(file.parent).get("code") for file in records}
    copies = file_io.LocalFolder(root / code_archive.FOLDER)
    for digest in copies.names():
        if re.fullmatch(r"[0-9a-f]{12}", digest) and digest not in needed:
            copies.remove(digest)
    file_io.LocalFolder(root).remove_empty(code_archive.FOLDER)
