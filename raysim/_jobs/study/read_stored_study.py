"""Reads a study's tables from its folder alone: from its record, and the metrics of the runs that this names.

The record of an earlier release, or of a study in its first look, names no runs. They are then found by their labels.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd

from raysim._core.plugin import ConfigError
from raysim._experiment import config
from raysim._experiment.migrations.personal_runs import has_stored_personal_models
from raysim._experiment.storage import file_io, read_run_folder
from raysim._jobs.study import added_metrics, run_folders
from raysim._jobs.study.comparable_metrics import DEFINING, number_settings
from raysim._jobs.study.folder_names import suggest_folder_name
from raysim._jobs.study.stored_cells import StoredCell, list_stored_cells
from raysim._jobs.study.study_record import CellRecord, DerivedRecord, StudyRecord, read_record
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.verdict import quote_first_names
from raysim._report.headline_metric import metrics_table
from raysim._report.run_tables import Runs


def read_stored_study(root: Path | str, tuned_name: str = "") -> StudyTables | None:
    """Return the tables of the study in a folder; None if it holds none. ``tuned_name`` is that of its tuning."""
    record = read_record(root)
    if record is None or not record.look:
        stored = list_stored_cells(root)
        if record is None:
            if not (tuned_name or any(cell.facts for cell in stored) or _are_named_by_seed(stored)):
                return None
            record = _infer_record(tuned_name or Path(root).absolute().name, stored)
        record = _with_found_runs(record, stored)
        record = replace(record, has_tuned_epsilon=record.has_tuned_epsilon or bool(tuned_name))
    read = functools.cache(lambda name: _read_run(run_folders.run_folder_in_study(root, name)))

    def read_look(record: StudyRecord) -> StudyTables:
        runs: Runs = {}
        left_out: dict[str, list[str]] = {}
        for label, cell in record.cells.items():
            for seed in cell.seeds:
                found = read(name := f"{cell.folder}-{seed}")
                if isinstance(found, str):
                    left_out.setdefault(found, []).append(name)
                else:
                    found.attrs["seed"] = seed
                    found = added_metrics.with_final_values(found, cell.added.get(seed, {}))
                    runs.setdefault(label, []).append(found)
        earlier = record.earlier and read_look(record.earlier)
        return replace(StudyTables.of(record, runs, earlier), left_out=left_out)

    return read_look(record)


def _read_run(place: Path | str) -> pd.DataFrame | str:
    """Return a run's metrics, or else its state."""
    with contextlib.suppress(ConfigError):
        if (state := run_folders.state(place)) not in run_folders.ENDED:
            return state
        if rows := read_run_folder.read_metrics(place):
            return metrics_table(rows, has_stored_personal_models(place, read_run_folder.read_status(place)))
    return "damaged"


def _with_found_runs(record: StudyRecord, stored: list[StoredCell]) -> StudyRecord:
    """Return a record whose cells have the newest runs with their labels."""
    labels = record.list_labels()
    by_folder = {suggest_folder_name(label): label for label in labels}
    found: dict[str, list[StoredCell]] = {}
    for cell in stored:
        found.setdefault(cell.label or by_folder.get(cell.folder, cell.folder), []).append(cell)
    newest = {label: found[label][-1] for label in labels if label in found}
    seeds = record.seeds or max((len(cell.places) for cell in newest.values()), default=0)
    meanings = number_settings({label: _read_defining_fields(cell) for label, cell in newest.items()})
    cells = dict.fromkeys(labels, CellRecord())
    for label, cell in newest.items():
        known = record.cells.get(label) or CellRecord(meaning=meanings[label])
        cells[label] = replace(known, folder=cell.folder, seeds=tuple(cell.places)[:seeds])
    remarks = list(record.remarks)
    if retuned := [label for label in newest if len(found[label]) > 1]:
        remarks.append(
            f"Tuning has chosen values more than once for {quote_first_names(retuned)}. The newest runs are shown."
        )
    if not record.seeds:
        remarks.append(
            "The folder does not record the study's metric, target or number of seeds, so these are final values."
        )
    outlook = (
        "The tests appear when the study has an answer. If it is not running, start it again: no run repeats."
    )
    return replace(record, cells=cells, seeds=seeds, remarks=tuple(remarks), outlook=outlook)


def _read_defining_fields(cell: StoredCell) -> dict[str, Any]:
    """Return the written values of the fields that say what columns mean, by path."""
    tree = None
    with contextlib.suppress(ConfigError):  # its runs are left out then
        tree = config.read_yaml(read_run_folder.read_experiment(next(iter(cell.places.values()))))

    def below(part: Any, name: str) -> Any:
        return part.get(name) if isinstance(part, dict) else None

    return {path: functools.reduce(below, path.split("."), tree) for path in DEFINING}


def _are_named_by_seed(stored: list[StoredCell]) -> bool:
    """Recognise the studies of the first releases and those of separate jobs, whose runs have no labels."""
    return bool(stored) and all(
        f"\nseed: {seed}\n" in (file_io.text(place, "experiment.yaml") or "")
        for cell in stored
        for seed, place in cell.places.items()
    )


def _infer_record(name: str, stored: list[StoredCell]) -> StudyRecord:
    """Return the variants and conditions that the runs' labels suggest."""
    facts = {cell.folder: cell.facts for cell in sorted(stored, key=lambda cell: cell.folder)}
    name = next((each["study"] for each in facts.values() if each), name)
    by_number: dict[int, list[str]] = {}
    for slug, each in sorted(facts.items(), key=lambda pair: pair[1].get("variant", len(facts))):
        by_number.setdefault(each.get("variant", len(facts)), []).append(each.get("label") or slug)
    labels = tuple(dict.fromkeys(label for group in by_number.values() for label in group))
    variants = [_variant_from_label_prefix(group) for group in by_number.values()]
    conditions = [
        {label.removeprefix(f"{variant}, ") for label in group}
        for variant, group in zip(variants, by_number.values(), strict=True)
    ]
    if len(labels) == len(variants) or not all(variants) or any(each != conditions[0] for each in conditions):
        return StudyRecord(name, labels, baseline=next(iter(labels), ""))
    # Ablations and sensitivity are named after the variant that they start from.
    starts = "|".join(map(re.escape, variants))
    found = {v: re.match(f"({starts})(: | with .+=)", v) for v in variants}
    derived = tuple(DerivedRecord(v, start[1]) for v, start in found.items() if start)
    methods = tuple(v for v, start in found.items() if not start)
    return StudyRecord(name, methods, methods[0], conditions=tuple(sorted(conditions[0])), derived=derived)


def _variant_from_label_prefix(labels: list[str]) -> str:
    """Return the variant of labels that have the form "VARIANT, CONDITION"."""
    parts = zip(*(label.split(", ")[:-1] for label in labels), strict=False)
    return ", ".join(words[0] for words in itertools.takewhile(lambda words: len(set(words)) == 1, parts))
