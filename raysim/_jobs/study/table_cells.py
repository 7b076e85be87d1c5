"""One column of the metrics as the cells of a table: each variant under each condition."""

from __future__ import annotations

import functools
import math
import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import get_args

import numpy as np

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.pairwise_tests import OVERALL, Answer, PairwiseTests
from raysim._report.column_formatting import (
    axis_label,
    direction,
    is_cost_column,
    is_count_column,
    label as column_label,
    scale,
)
from raysim._report.cost_to_target import in_words
from raysim._report.figures.axis_range import ON_AN_AXIS, RangeWithoutOutliers
from raysim._report.formatted_table import Key, WrittenTable, build_pivot_table
from raysim._report.paired_statistics import is_tie
from raysim._report.run_tables import Runs, has_diverged


@dataclass(frozen=True)
class ColumnCells:
    """The values of a column.

    Args:
        runs: metrics by label.
        tests: the column's values, and which of them differ clearly.
        baseline: the variant over which wins and speed-ups are counted.
        target: that up to which this column counts, if it does.
        folders: the names of the runs' folders, by label.
        is_tested: False to show only means and ranks.
        is_ranked: False to mark no variant as the best.
    """

    runs: Runs
    tests: PairwiseTests
    baseline: str
    target: dict[str, float] | None = None
    folders: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    is_tested: bool = True
    is_ranked: bool = True

    @property
    def grid(self) -> Grid:
        """The variants and conditions."""
        return self.tests.grid

    @functools.cached_property
    def means(self) -> dict[str, float]:
        """The mean over seeds by label; NaN unless all seeds have a value."""
        return {label: float(np.mean(self.values(label))) for label in self.runs}

    @functools.cached_property
    def divisor_and_unit(self) -> tuple[float, str]:
        """The divisor and the unit that all cells share."""
        largest = max((abs(mean) for mean in self.means.values() if math.isfinite(mean)), default=0.0)
        return scale(self.tests.column, largest)

    @property
    def heading(self) -> str:
        """What the cells show, with their unit."""
        return axis_label(self.tests.column, self.divisor_and_unit[1])

    @property
    def seeds(self) -> int:
        """The most runs in a cell."""
        return max(map(len, self.runs.values()))

    @property
    def seed_counts(self) -> str:
        """The runs in a cell, such as "8", or "8 to 40" if some variants have taken more looks."""
        least = min(map(len, self.runs.values())) if self.tests.earlier else self.seeds
        return " to ".join(map(str, sorted({least, self.seeds})))

    @property
    def spread(self) -> str:
        """What the numbers in a cell are."""
        text = f"mean ± standard deviation of {self.seed_counts} seeds" if self.seeds > 1 else "one seed"
        return (
            f"{text}; spent until {in_words(self.target)}, with the speed-up over {self.baseline}"
            if self.target
            else text
        )

    def values(self, label: str) -> list[float]:
        """Return the value of each seed."""
        return list(self.tests.samples[label].values.values())

    def best(self, condition: str) -> list[str]:
        """Return the variants with the best mean, if they have rivals."""
        has_rivals = len(self.grid.entries_for_condition(condition, self.runs)) > 1
        return self.tests.best(condition) if self.is_ranked and has_rivals else []

    def close_to_best(self, condition: str) -> list[str]:
        """Return the variants that are not significantly worse than the best."""
        return self.tests.close_to_best(condition) if self.is_tested and self.best(condition) else []

    def texts(self, condition: str) -> dict[str, str]:
        """Return each variant's cell."""
        means = self.grid.entries_for_condition(condition, self.means)
        own = self._count_decimals(list(means.values()))
        decimals = (
            own if own > self._shared_decimals + 1 else self._shared_decimals
        )  # another data set may have another scale
        texts = {
            v: self._text(self.grid.label(v, condition), decimals) + self.speed_up(v, condition)
            for v in means
        }
        return dict.fromkeys(self.grid.variants, "–") | texts

    def speed_up(self, variant: str, condition: str) -> str:
        """Return the baseline's mean cost of the target over a variant's, such as " (1.8×)"; "" if there is none."""
        own, base = (
            self.means.get(self.grid.label(v, condition), math.nan) for v in (variant, self.baseline)
        )
        if not (self.target and variant != self.baseline and own > 0 and base > 0):
            return ""
        return f" ({base / own:.1f}×)" if base >= own else f" ({base / own:#.2g}×)"

    @functools.cached_property
    def _shared_decimals(self) -> int:
        return self._count_decimals(list(self.means.values()))

    def _count_decimals(self, means: list[float]) -> int:
        """Return the decimals that show three digits of the largest mean, unless that is far worse than the rest."""
        divisor, unit = self.divisor_and_unit
        finite = [mean / divisor for mean in means if math.isfinite(mean)]
        if not finite or (is_count_column(self.tests.column) and not unit):
            return int(any(mean % 1 for mean in finite))
        largest = RangeWithoutOutliers.of(finite, direction(self.tests.column), ON_AN_AXIS).largest
        if unit == "%":  # a fraction has no outliers
            largest = min(99.0, max(finite))
        return min(6, max(0, 2 - math.floor(math.log10(largest)))) if largest > 0 else 0

    def _text(self, label: str, decimals: int) -> str:
        values = [value / self.divisor_and_unit[0] for value in self.values(label)]
        known = sum(map(math.isfinite, values))
        diverged = sum(map(has_diverged, self.runs[label]))
        if diverged and not (self.target and known):
            return "diverged" if diverged == len(values) else f"{diverged} of {len(values)} diverged"
        if known < len(values):
            is_missed = self.target and all(
                c in self.runs[label][0] for c in (self.tests.column, *self.target)
            )
            return "–" if not is_missed else f"{known} of {len(values)} seeds" if known else "never"
        mean = statistics.fmean(values)
        style = f".{decimals}f" if abs(mean) < 1e7 else ".2e"
        if 0 < abs(mean) < 10**-decimals and self.divisor_and_unit[1] != "%":
            style = ".2g"  # or small losses beside a large one would all read 0.00
        if len(values) == 1 or (is_cost_column(self.tests.column) and len(set(values)) == 1):
            return f"{mean:{style}}"
        return f"{mean:{style}} ± {statistics.stdev(values):{style}}"

    def summarise_ranks_and_tests(self) -> dict[str, dict[str, str]]:
        """Return each variant's mean rank, and its answers against the baseline, by heading.

        Ranks count the conditions under which all variants ran and can be ranked. A cell without a value is the worst.
        """
        sign = -1 if self.tests.mode == "max" else 1
        ranks: dict[str, list[float]] = {variant: [] for variant in self.grid.variants}
        for condition in filter(self.best, self.grid.conditions):
            means = self.grid.entries_for_condition(condition, self.means)
            scores = {v: sign * mean if math.isfinite(mean) else math.inf for v, mean in means.items()}
            for variant, own in scores.items() if len(scores) == len(ranks) else ():
                places = (
                    0.5 if is_tie(self.tests.column, own, other) else other < own for other in scores.values()
                )
                ranks[variant].append(0.5 + sum(places))
        if len(ranks) < 2 or len(ranks.get(self.baseline, ())) < 2:
            return {}
        rows = {"mean rank": {variant: f"{statistics.fmean(each):.1f}" for variant, each in ranks.items()}}
        if self.seeds > 1 and self.is_tested:
            rivals = [variant for variant in self.grid.variants if variant != self.baseline]
            rows["/".join(get_args(Answer))] = {variant: self._count_answers(variant) for variant in rivals}
            rows["overall"] = {
                variant: self.tests.answer(variant, self.baseline, OVERALL) for variant in rivals
            }
        return rows

    def _count_answers(self, variant: str) -> str:
        counts = Counter(self.tests.answer(variant, self.baseline, each) for each in self.grid.conditions)
        return "/".join(str(counts[answer]) for answer in get_args(Answer))


@dataclass(frozen=True)
class CellsWithUnits(ColumnCells):
    """Cells that each carry their unit, as the terminal shows them; a paper has the unit in the heading.

    Args:
        values_with_units: each variant's mean and spread.
    """

    values_with_units: Mapping[str, str] = field(default_factory=dict)

    @property
    def heading(self) -> str:
        """What the cells show."""
        return column_label(self.tests.column)

    def texts(self, condition: str) -> dict[str, str]:
        """Return each variant's cell."""
        return {
            variant: text + (self.speed_up(variant, condition) if self.is_ranked else "")
            for variant, text in self.values_with_units.items()
        }


def tabulate(name: str, columns: Sequence[ColumnCells], transposed: bool = False) -> list[WrittenTable]:
    """Return the tables of a study: one for all columns, or under conditions one for each column.

    Named axes of conditions head the table's columns, and a plain list of conditions its rows.
    """
    grid = columns[0].grid
    if grid.conditions == ("",):
        title = f"{name}: final values, {columns[0].spread}"
        slices: dict[Key, tuple[ColumnCells, str]] = {(cells.heading,): (cells, "") for cells in columns}
        return [_build_table(title, ("",), slices, {}, transposed)]
    axes = tuple(grid.axes) or ("condition",)
    tables = []
    for cells in columns:
        title = f"{name}: {'' if cells.target else 'final '}{cells.heading}, {cells.spread}"
        slices = {level: (cells, condition) for condition, level in grid.levels().items()}
        sums = {
            (*[""] * (len(axes) - 1), heading): row
            for heading, row in cells.summarise_ranks_and_tests().items()
        }
        tables.append(_build_table(title, axes, slices, sums, transposed == bool(grid.axes)))
    return tables


def _build_table(
    title: str,
    axes: Key,
    slices: Mapping[Key, tuple[ColumnCells, str]],
    sums: Mapping[Key, Mapping[str, str]],
    transposed: bool,
) -> WrittenTable:
    """Return a table with a row for each variant, with marks on the best cells and the runs behind each cell.

    Args:
        title: its title.
        axes: what each level of a column's heading is.
        slices: by heading, the metric and the condition that a column shows.
        sums: further columns by heading, with a text for each variant.
        transposed: swap rows and columns.
    """
    texts: dict[tuple[Key, Key], str] = {}
    bold, underlined, runs = [], [], []
    for key, (cells, condition) in slices.items():
        texts |= {((variant,), key): text for variant, text in cells.texts(condition).items()}
        bold += [((variant,), key) for variant in cells.best(condition)]
        underlined += [((variant,), key) for variant in cells.close_to_best(condition)]
        folders = cells.grid.entries_for_condition(condition, cells.folders)
        runs += [((variant,), key, names) for variant, names in folders.items()]
    texts |= {((variant,), key): text for key, row in sums.items() for variant, text in row.items()}
    table = build_pivot_table(title, (("variant",), axes), texts, bold, transposed, underlined, runs)
    return replace(table, sums=len(sums) if transposed else 0)
