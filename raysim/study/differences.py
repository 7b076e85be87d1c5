"""Each variant's paired difference to a baseline, and which variants a study cannot tell from the best.

One variant beats another if its lead is more than the other might gain with better settings, by Student's test over
the seeds. The tests of all pairs of variants are corrected together, since the best is known only afterwards.

Paper: Holm, A simple sequentially rejective multiple test procedure, 1979, https://www.jstor.org/stable/4615733
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Literal, NamedTuple

import pandas as pd

from raysim.report.paired import (
    MeanDifference,
    chance_of_lead,
    equal,
    paired_difference,
    spread_of_difference,
)
from raysim.report.tables import Runs, counted_value
from raysim.report.units import Mode, direction, label, scale
from raysim.report.written_table import WrittenTable

Values = Mapping[str, Mapping[int, float]]
"""A column's value by variant and seed."""

LEVEL = 0.05  # the chance that any two equal methods of a study are told apart
MOST_PAIRS = (
    5_000  # beyond them, each pair is tested alone at Bonferroni's level, which Holm's hardly exceeds
)
UNCLEAR = "? The study cannot tell whether the variant or the baseline is better."
WITHIN_MARGIN = (
    "(?) The interval excludes 0, but other settings, or chance among many comparisons, may explain that."
)


class Margin(NamedTuple):
    """A lead that says nothing about the methods.

    Args:
        size: in units of the column.
        cause: too few "trials" or "evaluations"; "special case" if the leader is one of the other; else "".
        seeds: those on which the settings were chosen; 0 if none were. A choice is as lucky as the mean of so many
            seeds, so a lead must also exceed that mean's standard deviation.
        level: the value that the variant had in tuning. If a loss or cost is higher in the study, so is the margin.
    """

    size: float
    cause: Literal["trials", "evaluations", "runs of each trial", "special case", ""] = ""
    seeds: int = 0
    level: float = math.inf


NO_MARGIN = Margin(0.0)
Margins = Callable[[str, Mode, str, str], Margin]
"""Returns the margin for a column, its direction, the variant that trails and the one that leads."""


def no_margins(column: str, mode: Mode, worse: str, better: str) -> Margin:
    """Return the margin of variants that are compared as they are."""
    return NO_MARGIN


class Contest:
    """The variants in one column.

    Args:
        column: the column.
        values: its values.
        mode: its direction; None if it has none.
        margins: see ``Margins``.
        groups: the variants that are compared with each other; None for all.
        is_comparable: returns whether the column means the same for two variants.
    """

    def __init__(
        self,
        column: str,
        values: Values,
        mode: Mode | None,
        margins: Margins = no_margins,
        groups: Iterable[Sequence[str]] | None = None,
        is_comparable: Callable[[str, str], bool] = lambda a, b: True,
    ) -> None:
        self.column, self.values, self._margins = column, values, margins
        self.mode: Mode | None = mode
        self._groups, self._is_comparable = [list(values)] if groups is None else list(groups), is_comparable

    def difference(self, variant: str, other: str) -> MeanDifference:
        """Return variant - other; NaN if they cannot be compared."""
        is_comparable = other in self.values and self._is_comparable(other, variant)
        return paired_difference(self.values[variant], self.values[other] if is_comparable else {})

    def _margin(self, variant: str, other: str, difference: float) -> Margin:
        """The margin of the one that trails; without a direction, the larger of both."""
        low, high = (variant, other) if difference < 0 else (other, variant)
        if self.mode is None:
            margin = max(
                self._margins(self.column, "min", high, low), self._margins(self.column, "max", low, high)
            )
        else:
            margin = self._margins(
                self.column, self.mode, *((high, low) if self.mode == "min" else (low, high))
            )
        if self.mode == "min" and 0 < margin.level < (mean := fmean(self.values[high].values())):
            margin = Margin(margin.size * mean / margin.level, margin.cause, margin.seeds)
        luck = (
            margin.seeds
            and spread_of_difference(self.values[variant], self.values[other]) / margin.seeds**0.5
        )
        return Margin(luck, margin.cause or "runs of each trial") if luck > margin.size else margin

    def _p_value(self, variant: str, other: str) -> float | None:
        """The p-value of a pair; None if there is nothing to test."""
        found = self.difference(variant, other)
        if not math.isfinite(found.low) or not _is_nonzero(found):
            return None
        margin = self._margin(variant, other, found.difference) if found.clear else NO_MARGIN
        return chance_of_lead(self.values[variant], self.values[other], margin.size)

    @functools.cached_property
    def _holm_level(self) -> float:
        """The p-value from which on Holm's procedure rejects no pair."""
        pairs = sum(math.comb(len(group), 2) for group in self._groups)
        if pairs > MOST_PAIRS:
            return LEVEL / pairs
        every = (self._p_value(*pair) for group in self._groups for pair in itertools.combinations(group, 2))
        chances = sorted(chance for chance in every if chance is not None)
        levels = [LEVEL / left for left in range(len(chances), 0, -1)]
        return next((level for p, level in zip(chances, levels, strict=True) if p >= level), LEVEL)

    def is_clear(self, variant: str, other: str) -> bool:
        """Return whether one of two variants beats the other."""
        chance = self._p_value(variant, other)
        return chance is not None and chance < LEVEL and chance < self._holm_level

    def leaders(self, group: Sequence[str]) -> list[str]:
        """Return the best of some variants, and with several seeds those not significantly worse."""
        means = {variant: fmean(self.values[variant].values()) for variant in group}
        ranked = [variant for variant in group if math.isfinite(means[variant])]
        if not ranked or self.mode is None or not all(self._is_comparable(group[0], v) for v in group):
            return []
        best = (max if self.mode == "max" else min)(ranked, key=means.__getitem__)
        is_close = lambda v: math.isfinite(self.difference(v, best).low) and not self.is_clear(v, best)
        return [variant for variant in ranked if equal(means[variant], means[best]) or is_close(variant)]

    def verdict(self, group: Sequence[str]) -> str:
        """Return which variant is best, by how much, and what might make its lead significant; or ""."""
        means = {variant: fmean(self.values[variant].values()) for variant in group}
        ranked = sorted(
            (v for v in means if math.isfinite(means[v])), key=means.__getitem__, reverse=self.mode == "max"
        )
        if not ranked or self.mode is None:
            return ""
        tied = [variant for variant in group if equal(means[variant], means[ranked[0]])]
        best, others = tied[0], [variant for variant in ranked if variant not in tied]
        close = [variant for variant in others if not self.is_clear(variant, best)]
        text = f"Best by {label(self.column)}: {'a tie of ' * (len(tied) > 1)}{quote_names(tied)}."
        if close:
            text += f" There is no clear winner: the study cannot tell that from {quote_names(close)}."
            text += f" {self._advice(best, close)}"
        if beaten := next((variant for variant in others if variant not in close), None):
            lead = _amount(self.column, abs(self.difference(beaten, best).difference))
            whom = f'"{beaten}"' + ", the next," * (not close and len(others) > 1)
            text += f" {'They beat' if len(tied) > 1 else f'{quote_names(tied)} beats'} {whom} by {lead}."
        if lost := [variant for variant in group if variant not in ranked]:
            text += f" Some runs of {quote_names(lost)} have no value."
        return text

    def _advice(self, best: str, close: Sequence[str]) -> str:
        """Return what might make the best variant's lead over some others significant."""
        cures, general = set(), []
        for variant in close:
            found = self.difference(variant, best)
            margin = self._margin(variant, best, found.difference)
            if margin.cause == "special case":
                general.append(variant)
                continue
            if not max(abs(found.low), abs(found.high)) <= margin.size:
                cures.add("seeds")
            if margin.cause and not (found.clear and min(abs(found.low), abs(found.high)) > 3 * margin.size):
                cures.add(margin.cause)
        sentences = [f'"{best}" is a special case of {quote_names(general)}.'] if general else []
        if cures:
            named = [
                f"more {cure}"
                for cure in ("seeds", "trials", "runs of each trial", "evaluations")
                if cure in cures
            ]
            sentences.append(f"{' and '.join(named).capitalize()} may help.")
        elif len(general) < len(close):
            sentences.append(
                "They differ by less than tuning resolves, so more seeds or trials will hardly help."
            )
        return " ".join(sentences)


@dataclass(frozen=True)
class Comparison:
    """The variants of a study, each beside its baseline.

    Args:
        runs: metrics by label, with their seeds in ``attrs``.
        baselines: the label of each label's baseline. Those with the same one are compared with each other.
        columns: the columns to compare.
        target: the target up to which totals count.
        margins: see ``Margins``.
        last: the number of last evaluations whose mean is a final value.
        differing: returns the fields that give a column more than one meaning among some variants.
        direction_of: returns a column's direction.
    """

    runs: Runs
    baselines: Mapping[str, str]
    columns: Sequence[str]
    target: dict[str, float] | None
    margins: Margins = no_margins
    last: int = 1
    differing: Callable[[str, Collection[str]], list[str]] = lambda column, variants: []
    direction_of: Callable[[str], Mode | None] = direction

    @property
    def _variants(self) -> list[str]:
        return [variant for variant, baseline in self.baselines.items() if variant != baseline]

    @property
    def _groups(self) -> list[list[str]]:
        groups: dict[str, list[str]] = {}
        for variant, baseline in self.baselines.items():
            groups.setdefault(baseline, []).append(variant)
        return list(groups.values())

    def contest(self, column: str, mode: Mode | None = None) -> Contest:
        """Return the variants in a column; ``mode`` replaces its direction."""
        value = lambda table: counted_value(table, column, self.target, self.last)
        values = {
            variant: {table.attrs.get("seed", i): value(table) for i, table in enumerate(tables)}
            for variant, tables in self.runs.items()
        }
        is_comparable = lambda *pair: not self.differing(column, pair)
        return Contest(
            column, values, mode or self.direction_of(column), self.margins, self._groups, is_comparable
        )

    def _results(self, contest: Contest) -> dict[str, tuple[MeanDifference, bool]]:
        """Each variant's difference to its baseline, and whether it is clear."""
        pairs = [(variant, self.baselines[variant]) for variant in self._variants]
        return {pair[0]: (contest.difference(*pair), contest.is_clear(*pair)) for pair in pairs}

    def numbers(self) -> pd.DataFrame:
        """Return a row for each column and each variant but the baselines."""
        rows = [
            (variant, self.baselines[variant], column, *found, is_clear)
            for column in self.columns
            for variant, (found, is_clear) in self._results(self.contest(column)).items()
        ]
        return pd.DataFrame(
            rows, columns=["variant", "baseline", "metric", "difference", "low", "high", "seeds", "clear"]
        )

    def difference_table(self, title: str, ranked: Mapping[str, Mode]) -> WrittenTable:
        """Return the differences with units, and below them the verdict by each column in ``ranked``."""
        contests = {c: self.contest(c, ranked.get(c)) for c in dict.fromkeys([*self.columns, *ranked])}
        results = {column: self._results(contests[column]) for column in self.columns}
        # Costs are often the same for all variants.
        shown = [c for c in results if c in ranked or any(d.difference != 0 for d, _ in results[c].values())]
        rows = tuple((v, *(_cell(c, *results[c][v]) for c in shown)) for v in self._variants)
        every = [result for column in shown for result in results[column].values()]
        doubts = {_doubt_of(found) for found, is_clear in every if _is_nonzero(found) and not is_clear}
        notes = [note for note in (UNCLEAR, WITHIN_MARGIN) if note in doubts]
        if any(not found.seeds and math.isfinite(found.low) for found, _ in every):
            notes.append(
                "Variants without a seed in common with the baseline are not paired (Welch's interval)."
            )
        for group, column in itertools.product(self._groups, ranked):
            if not self.differing(column, group):
                notes.append(contests[column].verdict(group))
        return WrittenTable(title, ("variant", *map(label, shown)), rows, notes=tuple(filter(None, notes)))


def _is_nonzero(found: MeanDifference) -> bool:
    """Return whether a difference or its interval is other than 0."""
    is_nonzero = lambda number: math.isfinite(number) and number != 0
    return any(map(is_nonzero, (found.difference, found.low, found.high)))


def quote_names(variants: Iterable[str]) -> str:
    """Return labels for a sentence."""
    return ", ".join(f'"{variant}"' for variant in variants)


def _format_of(column: str, largest: float) -> tuple[float, str, str]:
    """Return the divisor, the format and the unit that show three digits of a difference."""
    divisor, unit = scale(column, largest)
    decimals = max(0, 2 - math.floor(math.log10(largest / divisor)))
    return divisor, f",.{decimals}f" if decimals < 8 else ".2e", unit.replace("%", "points")


def _amount(column: str, size: float) -> str:
    divisor, style, unit = _format_of(column, size)
    return f"{size / divisor:{style}} {unit}".strip()


def _doubt_of(found: MeanDifference) -> str:
    """Return the footnote of a difference that is not significant; it begins with its mark."""
    return WITHIN_MARGIN if found.clear else UNCLEAR


def _cell(column: str, found: MeanDifference, is_clear: bool) -> str:
    """Format a difference and its interval in one unit, with three digits of the largest number."""
    if not math.isfinite(found.difference):
        return "–"
    numbers = [number for number in (found.difference, found.low, found.high) if math.isfinite(number)]
    largest = max(map(abs, numbers))
    if not largest:
        return "tie"
    divisor, style, unit = _format_of(column, largest)
    mean, *ends = (format(number / divisor, f"+{style}") for number in numbers)
    interval = f"({', '.join(ends)})" if found.low < found.high else ""
    return " ".join(filter(None, (mean, interval, unit, "" if is_clear else _doubt_of(found).split()[0])))
