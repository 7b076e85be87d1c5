"""Decides for all pairs of variants which is better, under each condition and across them.

All these tests are corrected together, since the best variant is known only afterwards.

Paper: Holm, A simple sequentially rejective multiple test procedure, 1979, https://www.jstor.org/stable/4615733
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import (
    LEVEL,
    DifferenceEstimate,
    Scale,
    VariantSample,
    estimate_difference,
)
from raysim._report.column_formatting import Mode
from raysim._report.paired_statistics import is_tie

Answer = Literal["better", "equal", "undecided", "worse"]

OVERALL = None
"""In the place of a condition: all of them together."""
MAX_PAIRS = 5_000  # beyond them, each pair is tested alone at Bonferroni's level, which Holm's hardly exceeds
_SEED_COUNTS = (3, 4, 5, 6, 8, 10, 15, 20, 30, 50, 100, 200)


@dataclass(frozen=True)
class PairwiseTests:
    """The variants in one column.

    Args:
        column: the column.
        samples: its results by label.
        mode: its direction; None if it has none, and then "better" means less.
        grid: the variants and conditions.
        is_comparable: returns whether the column means the same for two labels.
        includes: returns whether the second label is a special case of the first, and so cannot beat it.
        shortage: returns the trials of a label whose search has not converged, and the number that it would need.
    """

    column: str
    samples: Mapping[str, VariantSample]
    mode: Mode | None
    grid: Grid
    is_comparable: Callable[[str, str], bool] = lambda first, second: True
    includes: Callable[[str, str], bool] = lambda general, special: False
    shortage: Callable[[str], tuple[int, int] | None] = lambda label: None
    _estimates: dict[tuple[str, str, str | None], DifferenceEstimate | None] = field(
        default_factory=dict, init=False
    )

    @functools.cached_property
    def scale(self) -> Scale:
        """The scale on which the results are tested."""
        return Scale.for_metric_column(self.column, self.mode or "min")

    def estimate(self, variant: str, other: str, condition: str | None = "") -> DifferenceEstimate | None:
        """Return how far a variant is behind another; None if there is nothing to test."""
        if other < variant:
            reverse = self.estimate(other, variant, condition)
            return reverse and replace(reverse, behind=-reverse.behind)
        key = (variant, other, condition)
        if key not in self._estimates:
            pairs = [(self.samples[a], self.samples[b]) for a, b in self._comparable_label_pairs(*key)]
            self._estimates[key] = estimate_difference(pairs, self.scale)
        return self._estimates[key]

    def _comparable_label_pairs(
        self, variant: str, other: str, condition: str | None
    ) -> list[tuple[str, str]]:
        """Return the two labels under each condition that counts; none unless all of them can be compared."""
        conditions = self.grid.conditions if condition is None else [condition]
        pairs = [(self.grid.label(variant, each), self.grid.label(other, each)) for each in conditions]
        is_whole = all(a in self.samples and b in self.samples and self.is_comparable(a, b) for a, b in pairs)
        return pairs if is_whole else []

    def is_behind_special_case(self, variant: str, other: str, condition: str | None = "") -> bool:
        """Return whether a variant is behind its own special case, which only the luck of tuning can cause."""
        estimate = self.estimate(variant, other, condition)
        labels = self._comparable_label_pairs(variant, other, condition)
        return estimate is not None and estimate.behind > 0 and all(self.includes(a, b) for a, b in labels)

    @functools.cached_property
    def holm_threshold(self) -> float:
        """The p-value from which on Holm's procedure rejects no pair."""
        conditions: list[str | None] = list(self.grid.conditions)
        if len(conditions) > 1:
            conditions.append(OVERALL)
        count = len(conditions) * math.comb(len(self.grid.variants), 2)
        if count > MAX_PAIRS:
            return LEVEL / count
        pairs = itertools.combinations(self.grid.variants, 2)
        estimates = (self.estimate(a, b, condition) for a, b in pairs for condition in conditions)
        p_values = sorted(each.p_value for each in estimates if each)
        levels = [LEVEL / left for left in range(len(p_values), 0, -1)]
        return next((level for p, level in zip(p_values, levels, strict=True) if p >= level), LEVEL)

    def answer(self, variant: str, other: str, condition: str | None = "", seeds: int = 0) -> Answer:
        """Return what a variant is beside another; with ``seeds``, what so many would show if nothing else changed."""
        estimate = self.estimate(variant, other, condition)
        if estimate is None:
            return "undecided"
        if seeds:
            estimate = estimate.extrapolate_to_seeds(seeds)
        if estimate.p_value < LEVEL and estimate.p_value < self.holm_threshold:
            if estimate.behind > 0 and not self.is_behind_special_case(variant, other, condition):
                return "worse"
            if estimate.behind < 0 and not self.is_behind_special_case(other, variant, condition):
                return "better"
        return "equal" if estimate.is_within_tolerance else "undecided"

    def seeds_to_decide(self, variant: str, other: str, condition: str | None = "") -> float:
        """Return about how many seeds would decide a pair; infinite if 200 would not, and NaN without a test."""
        estimate = self.estimate(variant, other, condition)
        if estimate is None:
            return math.nan
        counts = [estimate.seeds, *(n for n in _SEED_COUNTS if n > estimate.seeds)]
        return next((n for n in counts if self.answer(variant, other, condition, n) != "undecided"), math.inf)

    def best(self, condition: str | None = "") -> list[str]:
        """Return the variants that share the best mean; overall, the best mean score."""
        if self.mode is None:
            return []
        if condition is None:
            return self._best_overall()
        samples = self.grid.entries_for_condition(condition, self.samples)
        if not all(
            self._comparable_label_pairs(next(iter(samples)), variant, condition) for variant in samples
        ):
            return []
        means = {variant: each.mean for variant, each in samples.items() if math.isfinite(each.mean)}
        top = (max if self.mode == "max" else min)(means.values(), default=math.nan)
        return [variant for variant, mean in means.items() if is_tie(self.column, mean, top)]

    def _best_overall(self) -> list[str]:
        best, *others = self.grid.variants
        for variant in others:
            estimate = self.estimate(variant, best, OVERALL)
            if estimate and estimate.behind < 0:
                best = variant
        is_tested = all(self.estimate(variant, best, OVERALL) for variant in self.grid.variants)
        return [best] if is_tested else []

    def close_to_best(self, condition: str = "") -> list[str]:
        """Return the other variants that the best does not beat, unless all their runs failed."""
        best = self.best(condition)
        return [
            variant
            for variant, sample in self.grid.entries_for_condition(condition, self.samples).items()
            if best and variant not in best and len(sample.failed) < len(sample.values)
            if self.estimate(variant, best[0], condition)
            and self.answer(variant, best[0], condition) != "worse"
        ]
