"""Each variant's paired difference to a baseline, and which variants a study cannot tell from the best."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean

import pandas as pd

from raysim.report.paired import MeanDifference, equal, paired_difference
from raysim.report.tables import Runs, counted_value
from raysim.report.units import Mode, direction, label, scale
from raysim.report.written_table import WrittenTable

Values = Mapping[str, Mapping[int, float]]
"""A column's value by variant and seed."""


@dataclass(frozen=True)
class Comparison:
    """The variants of a study, each beside its baseline.

    Args:
        runs: metrics by label, with their seeds in ``attrs``.
        baselines: the label of each label's baseline.
        columns: the columns to compare.
        target: the target up to which totals count.
        margins: by label and column, the differences that say nothing about the methods. For a tuned variant that is
            how far its two best trials are apart, since another tuning might have chosen the other.
        last: the number of last evaluations whose mean is a final value.
        differing: returns the fields that give a column more than one meaning among some variants.
    """

    runs: Runs
    baselines: Mapping[str, str]
    columns: Sequence[str]
    target: dict[str, float] | None
    margins: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    last: int = 1
    differing: Callable[[str, Collection[str]], list[str]] = lambda column, variants: []

    def numbers(self) -> pd.DataFrame:
        """Return a row for each column and each variant but the baselines."""
        rows = [
            (variant, self.baselines[variant], column, *found, self._is_clear(variant, column, found))
            for column in self.columns
            for variant, found in self._differences(column).items()
        ]
        return pd.DataFrame(
            rows, columns=["variant", "baseline", "metric", "difference", "low", "high", "seeds", "clear"]
        )

    def difference_table(self, title: str, ranked: Mapping[str, Mode]) -> WrittenTable:
        """Return the differences with units, and below them the best variant by each column in ``ranked``."""
        found = {column: self._differences(column) for column in self.columns}
        # Costs are often the same for all variants.
        shown = [c for c in found if c in ranked or any(d.difference != 0 for d in found[c].values())]
        variants = [variant for variant, baseline in self.baselines.items() if variant != baseline]
        cell = lambda v, c: _cell(c, found[c][v], self._is_clear(v, c, found[c][v]))
        rows = tuple((variant, *(cell(variant, c) for c in shown)) for variant in variants)
        every = [(v, c, found[c][v]) for c in shown for v in variants]
        unclear = [d for v, c, d in every if _has_size(d) and not self._is_clear(v, c, d)]
        notes = []
        if unclear:
            more = ""
            if any(difference.clear for difference in unclear):
                more = ", or they differ by less than the two best trials of one of them"
                more += ", or than the cost between two of its evaluations" if self.target else ""
            notes.append(f"? These seeds cannot tell the variant from the baseline{more}.")
        if any(not d.seeds and math.isfinite(d.low) for _, _, d in every):
            notes.append(
                "Variants without a seed in common with the baseline are not paired (Welch's interval)."
            )
        for column, mode in ranked.items():
            if not self.differing(column, self.runs):
                notes.append(verdict(column, self._values(column), self._margins_of(column), mode))
        return WrittenTable(title, ("variant", *map(label, shown)), rows, notes=tuple(filter(None, notes)))

    def _margins_of(self, column: str) -> dict[str, float]:
        return {variant: margins.get(column, 0.0) for variant, margins in self.margins.items()}

    def _is_clear(self, variant: str, column: str, found: MeanDifference) -> bool:
        return _exceeds(found, self._margins_of(column), variant, self.baselines[variant])

    def _values(self, column: str) -> Values:
        return {
            variant: {
                t.attrs.get("seed", i): counted_value(t, column, self.target, self.last)
                for i, t in enumerate(tables)
            }
            for variant, tables in self.runs.items()
        }

    def _differences(self, column: str) -> dict[str, MeanDifference]:
        values = self._values(column)
        found = {}
        for variant, baseline in self.baselines.items():
            if variant != baseline:
                is_comparable = baseline in values and not self.differing(column, (baseline, variant))
                found[variant] = paired_difference(values[variant], values[baseline] if is_comparable else {})
        return found


def _has_size(found: MeanDifference) -> bool:
    """Return whether there is a difference, or an interval around none."""
    is_nonzero = lambda number: math.isfinite(number) and number != 0
    return any(map(is_nonzero, (found.difference, found.low, found.high)))


def _exceeds(found: MeanDifference, margins: Mapping[str, float], *variants: str) -> bool:
    """Return whether a difference between two variants is more than chance, and more than their margins."""
    return found.clear and abs(found.difference) > max(margins.get(variant, 0.0) for variant in variants)


def verdict(
    column: str, values: Values, margins: Mapping[str, float] | None = None, mode: Mode | None = None
) -> str:
    """Name the variants with the best mean, and those whose paired difference to it is not clear; or return ""."""
    means = {variant: fmean(by_seed.values()) for variant, by_seed in values.items()}
    means = {variant: mean for variant, mean in means.items() if math.isfinite(mean)}
    mode = mode or direction(column)
    if not means or mode is None:
        return ""
    best = max(means.values()) if mode == "max" else min(means.values())
    tied = [variant for variant in means if equal(means[variant], best)]
    is_worse = lambda v: _exceeds(paired_difference(values[v], values[tied[0]]), margins or {}, v, tied[0])
    close = [v for v in means if v not in tied and not is_worse(v)]
    text = f"Best by {label(column)}: {'a tie of ' * (len(tied) > 1)}{quote_names(tied)}."
    return f"{text} These seeds cannot tell that from {quote_names(close)}." if close else text


def quote_names(variants: Iterable[str]) -> str:
    """Return labels for a sentence."""
    return ", ".join(f'"{variant}"' for variant in variants)


def _cell(column: str, found: MeanDifference, is_clear: bool) -> str:
    """Format a difference and its interval in one unit, with three digits of the largest number."""
    if not math.isfinite(found.difference):
        return "–"
    numbers = [number for number in (found.difference, found.low, found.high) if math.isfinite(number)]
    largest = max(map(abs, numbers))
    if not largest:
        return "tie"
    divisor, unit = scale(column, largest)
    decimals = max(0, 2 - math.floor(math.log10(largest / divisor)))
    style = f"+,.{decimals}f" if decimals < 8 else "+.2e"
    mean, *ends = (format(number / divisor, style) for number in numbers)
    interval = f"({', '.join(ends)})" if found.low < found.high else ""
    words = (mean, interval, unit.replace("%", "points"), "" if is_clear else "?")
    return " ".join(filter(None, words))
