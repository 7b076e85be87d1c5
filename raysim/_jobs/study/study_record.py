"""All that the tables and figures of a study need besides its runs' metrics, as plain data.

A study keeps this record in its folder, from before its first run. So the folder gives the same answer as the program,
without the user's code, and also while the study runs.
"""

from __future__ import annotations

import contextlib
import functools
import json
from dataclasses import dataclass, field, fields, is_dataclass
from pathlib import Path
from typing import Annotated, Any

from pydantic import AfterValidator, TypeAdapter

from raysim._core.plugin import ConfigError
from raysim._experiment.migrations.jobs import migrate_study_record
from raysim._experiment.storage import file_io
from raysim._jobs.study.comparable_metrics import Meaning
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import LEVEL, Headroom
from raysim._jobs.study.folder_names import is_folder_name
from raysim._jobs.study.variants import Panel
from raysim._report.chart_data import ChartGroup
from raysim._report.column_formatting import Mode, direction, is_cumulative_column
from raysim._report.formatted_table import WrittenTable

FILE = "study_outline.json"
Value = int | float | str
"""That of a field: a number, or else its text."""


def _require_folder_name(name: str) -> str:
    if name and not is_folder_name(name):
        raise ValueError("no study names a folder so")
    return name


@dataclass(frozen=True)
class CellRecord:
    """A variant, an ablation or a value of a sensitivity, under one condition.

    Args:
        folder: the name of its runs' folders, without the seed; "" if it is not known.
        seeds: those of its runs, whether or not they have ended.
        meaning: tells with which cells it can be compared.
        rounds: the most that its runs may take.
        has_stop_rules: whether they may end before.
        ends_by_chance: whether their results may decide on that.
        cohort, training, settings: its experiment in words; see ``protocol_text.py``.
        values: those of the fields whose sensitivity is shown, by path.
        headrooms: what tuning could still gain, by column; nothing in the other columns.
        is_listed: it was tuned only within lists of values.
        special_cases: the labels that its tuning has covered, and that therefore cannot beat it.
        added: by seed, the final values that its runs' folders lack; see ``added_metrics.py``.
    """

    folder: Annotated[str, AfterValidator(_require_folder_name)] = ""
    seeds: tuple[int, ...] = ()
    meaning: Meaning = field(default_factory=dict)
    rounds: int = 0
    has_stop_rules: bool = False
    ends_by_chance: bool = True
    cohort: str = ""
    training: str = ""
    settings: dict[str, str] = field(default_factory=dict)
    values: dict[str, Value] = field(default_factory=dict)
    headrooms: dict[str, Headroom] = field(default_factory=dict)
    is_listed: bool = False
    special_cases: tuple[str, ...] = ()
    added: dict[int, dict[str, float]] = field(default_factory=dict)


@dataclass(frozen=True)
class DerivedRecord:
    """An ablation, or a value of a sensitivity; see ``Derived``. Its ``changes`` are in words."""

    name: str
    of: str
    changes: str = ""
    field: str = ""
    value: Value = ""


@dataclass(frozen=True)
class BestSoFar:
    """Each variant's best result among its first 1, 2, ... trials.

    Args:
        metric: the column by which they are ranked.
        mode: its direction.
        curves: the results by label; NaN before there is one.
        open_ended: the labels for which more trials might have found better values.
    """

    metric: str
    mode: Mode
    curves: dict[str, tuple[float, ...]]
    open_ended: tuple[str, ...]


@dataclass(frozen=True)
class TuningRecord:
    """What a study shows of its tuning; see ``TuningReport``.

    Args:
        values: the chosen ones as a text, by label.
        table: the same with the numbers of trials.
        notes: the sentences that qualify that table.
        cautions: the same with fewer names, for a report.
        settings: the table for a paper, and its transpose.
        protocol: the sentences for a paper.
        best_so_far: the curves of its figure.
        charts: each variant's trials.
    """

    values: dict[str, str]
    table: WrittenTable
    notes: tuple[str, ...]
    cautions: tuple[str, ...]
    settings: tuple[WrittenTable, WrittenTable]
    protocol: str
    best_so_far: BestSoFar
    charts: tuple[ChartGroup, ...]


@dataclass(frozen=True)
class StudyRecord:
    """A study after one of its looks; see ``Study`` for most fields.

    Args:
        variants: their names, without conditions.
        axes: the levels of each named axis, if the conditions are their product.
        cells: by label.
        derived: its ablations and the variants of its sensitivity.
        seeds: the most runs of a cell; 0 if unknown, as in the folders of releases up to 0.7.
        last: the number of last evaluations whose mean is a final value.
        is_cut: each run counts up to a best round.
        best_by: the column and direction that choose this round, if tuning has not chosen one.
        metrics: the columns of ``Evaluation.metrics``.
        directions: those that the evaluation gives its columns.
        has_tuned_epsilon: something was chosen among its runs, which the ε of one run does not cover.
        is_tuned: its variants have headroom.
        tuned_by: the column that the user has named to tune by, and its direction.
        tuning: None if nothing is tuned, or until the first look has ended.
        remarks: sentences on the runs, for the foot of the final values.
        look: its number; 0 if differences cannot be tested, for lack of the headroom or of the experiments.
        level: the chance of a false winner that this look may take.
        earlier: the look before.
        renewed: the labels that have taken part in this look.
        outlook: a sentence on the next look, if the answer is still open.
        release: the version of raysim.
    """

    name: str
    variants: tuple[str, ...]
    baseline: str
    conditions: tuple[str, ...] = ("",)
    axes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    cells: dict[str, CellRecord] = field(default_factory=dict)
    derived: tuple[DerivedRecord, ...] = ()
    seeds: int = 0
    panels: tuple[Panel, ...] = (Panel(),)
    columns: tuple[str, ...] = ()
    transpose: bool = False
    target: dict[str, float] | None = None
    budget: dict[str, float] | None = None
    last: int = 1
    is_cut: bool = False
    best_by: tuple[str, Mode] | None = None
    metrics: tuple[str, ...] = ()
    directions: dict[str, Mode] = field(default_factory=dict)
    has_tuned_epsilon: bool = False
    is_tuned: bool = False
    tuned_by: tuple[str, Mode] | None = None
    tuning: TuningRecord | None = None
    remarks: tuple[str, ...] = ()
    look: int = 0
    level: float = LEVEL
    earlier: StudyRecord | None = None
    renewed: tuple[str, ...] = ()
    outlook: str = ""
    release: str = ""

    @functools.cached_property
    def layout(self) -> Grid:
        """The variants and conditions."""
        return Grid(self.conditions, self.variants, axes=self.axes)

    @property
    def grid(self) -> Grid | None:
        """The layout, if it has conditions."""
        return None if self.conditions == ("",) else self.layout

    def list_names(self) -> tuple[str, ...]:
        """Return the variants, followed by those that are derived from them."""
        return *self.variants, *(each.name for each in self.derived)

    def list_labels(self) -> list[str]:
        """Return the labels of all cells."""
        return [label for label, _, _ in Grid(self.conditions, self.list_names()).cells()]

    def direction(self, column: str) -> Mode | None:
        """Return whether less or more is better in a column, if that is known."""
        if self.tuned_by and column == self.tuned_by[0]:
            return self.tuned_by[1]
        usual = direction(column) or ("min" if is_cumulative_column(column) else None)
        return self.directions.get(column) or usual

    def tested_direction(self, column: str) -> Mode | None:
        """Return the same, but None for a column that only says where the runs ended."""
        is_asked_for = bool(self.target) or column in (self.tuned_by or ())
        return (
            self.direction(column) if is_asked_for or column not in ("round", *(self.budget or ())) else None
        )


def write_record(record: StudyRecord, root: Path | str) -> None:
    """Keep a record in its study's folder, unless that may only be read."""
    content = json.dumps(record, default=_to_json_value, separators=(",", ":")).encode()
    with contextlib.suppress(OSError, ConfigError):
        if isinstance(root, Path):
            root.mkdir(parents=True, exist_ok=True)
        if file_io.content(root, FILE) != content:
            file_io.folder(root).write(FILE, content)


def read_record(root: Path | str) -> StudyRecord | None:
    """Return the record in a folder; None if it is missing or damaged."""
    with contextlib.suppress(ValueError, TypeError, RecursionError):
        record = _adapter().validate_python(
            migrate_study_record(json.loads(file_io.content(root, FILE) or b""))
        )
        record.layout.levels()  # raises if the axes do not fit the conditions
        return record
    return None


def _to_json_value(value: Any) -> Any:
    if is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in fields(value)}
    return sorted(value) if isinstance(value, frozenset) else value.item()  # a number of NumPy


@functools.cache
def _adapter() -> TypeAdapter[StudyRecord]:
    return TypeAdapter(StudyRecord)
