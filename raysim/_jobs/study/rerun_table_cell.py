"""Repeats a cell of a finished study from its folder alone."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from raysim._core.plugin import ConfigError
from raysim._core.user_code.import_paths import snapshot_user_imports
from raysim._experiment.experiment_file import read_file
from raysim._experiment.storage import read_run_folder
from raysim._experiment.storage.find_moved_files import with_moved_paths
from raysim._jobs.study import code_archive, colours, run_folders
from raysim._jobs.study.folder_names import suggest_folder_name
from raysim._jobs.study.stored_cells import list_stored_cells
from raysim._report.column_formatting import format_with_unit, label as column_name
from raysim._report.headline_metric import headline_columns
from raysim._report.run_tables import final_total_or_mean

ROUNDING = 1e-3
"""Share of a column's largest value by which another kind of processor may change it in a stable run."""


def verify_cell(root: Path, label: str, overrides: Sequence[str], tell: Callable[[str], object]) -> bool:
    """Run all seeds of a label again, with the code that the study has kept; return whether their metrics agree.

    Raises:
        ConfigError: the folder has no finished runs of that label, or parts of them exist in Python only.
    """
    cells = list_stored_cells(root)
    usual = [suggest_folder_name(label)]
    own = [cell for cell in cells if (cell.label == label if cell.label else cell.is_named(usual))]
    folders = [Path(place) for cell in own for place in cell.places.values()]
    places = [place for place in folders if run_folders.state(place) in run_folders.ENDED]
    if not places:
        known = "".join(f"\n  {each}" for each in dict.fromkeys(cell.label for cell in cells) if each)
        advice = f"Its cells are:{known}" if known else "Give the folder of a study on this disk."
        raise ConfigError(f"{root} has no finished runs of {label!r}. {advice}")
    gaps = []
    # More trials may have chosen other values since, whose runs have folders of their own.
    for name, seeds in itertools.groupby(places, lambda place: place.name.rpartition("-")[0]):
        pairs = []
        for place in seeds:
            pairs.append((pd.DataFrame(read_run_folder.read_metrics(place)), _repeat_run(place, overrides)))
            gaps.append(_max_relative_difference(*pairs[-1]))
            tell(f"{place.name}: {_describe_reproducibility(gaps[-1])}")
        for column in headline_columns([pairs[0][1]]):
            stored, again = np.mean(
                [[final_total_or_mean(table, column, None) for table in pair] for pair in pairs], 0
            )
            means = f"stored {format_with_unit(column, stored)}, repeated {format_with_unit(column, again)}"
            tell(f"{name}, mean {column_name(column)} after the last round: {means}")
    tell(f'"{label}": {_describe_reproducibility(max(gaps))}.')
    return max(gaps) <= ROUNDING


def _repeat_run(place: Path, overrides: Sequence[str]) -> pd.DataFrame:
    version = str(colours.read_variant_record(place).get("code", ""))
    copies = (
        above / code_archive.FOLDER / version for above in place.absolute().parents[:3]
    )  # it may be set aside
    code = next(filter(Path.is_dir, copies), None) if version.isalnum() else None
    forget = snapshot_user_imports()  # the next seed may have another version
    try:
        experiment = with_moved_paths(read_file(place / "experiment.yaml", overrides, code=code), place)
        return experiment.replaced(loggers=()).run(None, progress=False).uninterrupted().metrics
    finally:
        forget()


def _max_relative_difference(stored: pd.DataFrame, again: pd.DataFrame) -> float:
    """Return the largest difference in any evaluation, over its column's largest value; wall time is left out."""
    columns = [name for name in stored if name != "seconds"]
    old_RM, new_RM = (table.reindex(columns=columns).to_numpy(np.float64) for table in (stored, again))
    if not np.array_equal(np.isfinite(old_RM), np.isfinite(new_RM)):
        return np.inf
    old_RM, new_RM = (np.where(np.isfinite(each), each, 0) for each in (old_RM, new_RM))
    return float((abs(old_RM - new_RM) / np.maximum(abs(old_RM).max(0), 1e-30)).max())


def _describe_reproducibility(gap: float) -> str:
    if gap == 0:
        return "the same, in every metric and round"
    if gap <= ROUNDING:
        return f"nearly the same, within {100 * gap:.1g} %, as from rounding"
    return "NOT the same" if np.isinf(gap) else f"NOT the same, by up to {100 * gap:.3g} %"
