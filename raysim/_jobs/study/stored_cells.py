"""Finds the runs in a study's folder, also those that were made under another label."""

from __future__ import annotations

import functools
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raysim._experiment.storage import file_io, provenance
from raysim._jobs.study import colours, run_folders
from raysim._jobs.study.build_compared_experiments import ComparedVariant
from raysim._jobs.study.folder_names import assign_folders, suggest_folder_name
from raysim._jobs.study.study_record import read_record

COMPARED = 4
"""So many of the most similar folders are compared with an experiment. Comparing all would take quadratic time."""


@dataclass(frozen=True)
class StoredCell:
    """The runs whose folders differ only in the seed.

    Args:
        folder: their name without the seed.
        places: the folder of each, by its seed, in ascending order.
        facts: what ``colours.record`` has written; {} if no run has ended, or they are older than that.
    """

    folder: str
    places: dict[int, Path | str]
    facts: dict[str, Any]

    @property
    def label(self) -> str:
        """Their label when a study last used them; "" if it is not known."""
        return self.facts.get("label", "")

    def is_named(self, names: Collection[str]) -> bool:
        """Return whether the folders have one of these names, or NAME.2 and so on for values that were chosen later."""
        return self.folder in names or re.sub(r"\.\d+$", "", self.folder) in names

    @property
    def is_copy(self) -> bool:
        """True if the user has given the folders their name."""
        names = self.facts.get("folder"), suggest_folder_name(self.label or self.folder)
        return not self.is_named([name for name in names if name])

    @functools.cached_property
    def lines(self) -> frozenset[str]:
        """Those of the first run's experiment.yaml."""
        return frozenset(
            (file_io.text(next(iter(self.places.values())), "experiment.yaml") or "").splitlines()
        )


def list_stored_cells(root: Path | str) -> list[StoredCell]:
    """Return the runs in a study's folder. Of NAME and NAME.2, the later comes last."""
    found: dict[str, dict[int, Path | str]] = {}
    for name in file_io.list_folder(root):
        folder, _, seed = name.rpartition("-")
        place = run_folders.run_folder_in_study(root, name)
        if seed.isdecimal() and run_folders.has_run(place):
            found.setdefault(folder, {})[int(seed)] = place
    cells = []
    for folder in sorted(found, key=lambda folder: (len(folder), folder)):
        places = dict(sorted(found[folder].items()))
        facts = next(filter(None, map(colours.read_variant_record, places.values())), {})
        cells.append(StoredCell(folder, places, facts))
    return cells


class StoredCells:
    """Gives the labels of a study the runs that its folder has of their experiments. No two get the same.

    Args:
        root: the folder.
        study: its name. A study of another name may share the folder, and keeps its labels.
        curves: the columns of which final values are not enough; None for all.
    """

    def __init__(self, root: Path | str, study: str, curves: Collection[str] | None) -> None:
        self._root = root
        self._study = study
        self._curves = curves
        self._cells = {cell.folder: cell for cell in list_stored_cells(root)}
        self._claims: dict[str, str] = {}

    def assign(self, variants: Mapping[str, ComparedVariant]) -> dict[str, str]:
        """Return the folder of each label, if all experiments are known."""
        stored = {name: "" if cell.is_copy else cell.label for name, cell in self._cells.items()}
        if (record := read_record(self._root)) and record.name == self._study:
            # The record also knows the runs that have not ended.
            last = {cell.folder: label for label, cell in record.cells.items() if cell.folder in stored}
            stored = {name: label for name, label in stored.items() if name not in last} | last
        folders = assign_folders(
            variants, stored, lambda label, names: self._find(label, variants[label], names)
        )
        # Runs that lack a metric make way for new ones.
        return {
            label: self.choose(label, variants[label], name, (), folders.values())
            if self._lacks_metrics(variants[label], name)
            else name
            for label, name in folders.items()
        }

    def choose(
        self, label: str, variant: ComparedVariant, usual: str, tuned: Collection[str], taken: Collection[str]
    ) -> str:
        """Return the first of USUAL, USUAL.2, ... that has a variant's runs, or none. So earlier runs stay as they are.

        Args:
            label: the variant's.
            variant: with the values that tuning has chosen.
            usual: the first name to try.
            tuned: the paths of the tuned fields. Other code there is another listed value, and no edit.
            taken: the usual names of all labels.
        """
        name, number = usual, 1
        while not (self._may_hold(variant, name, tuned) and self._claim(name, label)):
            number += 1
            while (name := f"{usual}.{number}") in taken:
                number += 1
        if run_folders.has_run(self._first_place(variant, name)):
            return name
        # The runs of a label that is gone may be this one's.
        others = [
            other
            for other, cell in self._cells.items()
            if not cell.is_named(taken) and self._claims.get(other, label) == label
        ]
        found = self._find(label, variant, others)
        return found if found and self._claim(found, label) else name

    def _claim(self, name: str, label: str) -> bool:
        return self._claims.setdefault(name, label) == label

    def _first_place(self, variant: ComparedVariant, name: str) -> Path | str:
        return run_folders.run_folder_in_study(self._root, f"{name}-{variant.written.seed}")

    def _may_hold(self, variant: ComparedVariant, name: str, tuned: Collection[str]) -> bool:
        place = self._first_place(variant, name)
        if not run_folders.has_run(place):
            return True
        simulation = variant.experiment_in(place)
        return (
            run_folders.folder_holds_experiment(place, simulation)
            and not any(
                change.is_within(tuned) for change in run_folders.find_code_changes(place, simulation)
            )
            and not self._lacks_metrics(variant, name)
        )

    def _lacks_metrics(self, variant: ComparedVariant, name: str) -> bool:
        return run_folders.lacks_metrics(self._first_place(variant, name), variant.written, self._curves)

    def _find(self, label: str, variant: ComparedVariant, names: Iterable[str]) -> str | None:
        cells = [
            cell
            for cell in map(self._cells.__getitem__, names)
            if not cell.is_copy
            and (cell.label == label or cell.facts.get("study", self._study) == self._study)
        ]
        if len(cells) > COMPARED:
            lines = set(provenance.experiment_text(variant.written).splitlines())
            cells = sorted(cells, key=lambda cell: len(cell.lines ^ lines))[:COMPARED]
        return next(
            (
                cell.folder
                for cell in cells
                if variant.is_stored_in(self._first_place(variant, cell.folder))
                and not self._lacks_metrics(variant, cell.folder)
            ),
            None,
        )
