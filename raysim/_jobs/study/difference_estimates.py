"""Estimates how far one variant is behind another, with a standard error that covers seed and tuning variance.

Paper: Satterthwaite, An approximate distribution of estimates of variance components, 1946,
https://www.jstor.org/stable/3002019
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean
from typing import NamedTuple

import numpy as np

from raysim._core.common.common_metric_names import SHARES, metric_of_column
from raysim._report.column_formatting import Mode, unit

LEVEL = 0.05  # the chance that any two equal methods of a table are told apart
TOLERANCE = 0.1  # results within this share of each other count as equal
FAILURE = 3  # a run that diverges or misses the target counts as so many times the worst result of the pair
LUCK_CORRELATION = 0.1  # between a variant's conditions, whose searches share their start and their seeds
_FLOAT_ERROR = 1e-6  # two programs for the same method may differ by about this share on every seed


@dataclass(frozen=True)
class VariantSample:
    """A variant's results under one condition.

    Args:
        values: by seed; NaN if a run has none.
        failed: the seeds that diverged or missed the target.
        step: the distance between possible values of a count; 0 for other results.
        luck: the relative standard deviation that all seeds share, as from the luck of tuning.
    """

    values: Mapping[int, float]
    failed: Collection[int] = ()
    step: float = 0.0
    luck: float = 0.0

    @property
    def mean(self) -> float:
        """The mean over seeds; not finite unless all have a value."""
        return sum(self.values.values()) / len(self.values)


@dataclass(frozen=True)
class DifferenceEstimate:
    """The mean difference of two variants' scores.

    Args:
        behind: the mean; positive if the first variant is worse.
        variances: those of one run, each with its number of seeds: one entry if runs are paired, else two.
        luck_variance: the part of the squared error that more seeds do not reduce.
        tolerance: the largest difference that counts as equal; 0 if a run has failed.
    """

    behind: float
    variances: tuple[tuple[float, int], ...]
    luck_variance: float
    tolerance: float

    @property
    def seeds(self) -> int:
        """The number of seeds of the variant that has fewer."""
        return min(n for _, n in self.variances)

    @property
    def standard_error(self) -> float:
        """That of ``behind``."""
        return math.sqrt(sum(variance / n for variance, n in self.variances) + self.luck_variance)

    @property
    def degrees_of_freedom(self) -> float:
        """Satterthwaite's, with the luck taken as known."""
        uncertainty = sum((variance / n) ** 2 / (n - 1) for variance, n in self.variances)
        return self.standard_error**4 / uncertainty if uncertainty else math.inf

    @property
    def p_value(self) -> float:
        """Student's two-sided p-value for no difference."""
        return 2 * self._tail_probability(abs(self.behind))

    @property
    def is_within_tolerance(self) -> bool:
        """True if two one-sided tests both reject a difference as large as the tolerance."""
        return self._tail_probability(self.tolerance - abs(self.behind)) < LEVEL

    def extrapolate_to_seeds(self, seeds: int) -> DifferenceEstimate:
        """Return what so many seeds would give, if mean and spread stayed as they are."""
        return replace(self, variances=tuple((variance, seeds) for variance, _ in self.variances))

    def _tail_probability(self, distance: float) -> float:
        from scipy.special import stdtr  # scipy.stats takes a second to import

        return float(stdtr(self.degrees_of_freedom, -distance / self.standard_error))


class Scale(NamedTuple):
    """Turns results into scores, of which less is better and whose differences are relative.

    Args:
        mode: the direction of the results.
        is_share: they are perfect at 1, as an accuracy is, so that their error counts.
    """

    mode: Mode
    is_share: bool = False

    @classmethod
    def for_metric_column(cls, column: str, mode: Mode) -> Scale:
        """Return the scale of a column of the metrics."""
        return cls(mode, mode == "max" and (unit(column) == "fraction" or metric_of_column(column) in SHARES))

    def score(self, values_n: np.ndarray, step: float = 0.0) -> tuple[np.ndarray, np.ndarray]:
        """Return the scores of finite results, and the size of each: a small change over it is that of the score.

        Scores are logarithms, in which 0 counts as half a step, or as half the least other result. If a result is
        negative, they are the results over their mean size.
        """
        sign = 1 if self.mode == "min" else -1
        if self.is_share and values_n.max() <= 1:
            values_n = 1 - values_n
            sign = 1
        if values_n.min() < 0:
            sizes_n = np.full_like(values_n, np.abs(values_n).mean())
            return sign * values_n / sizes_n, sizes_n
        least = values_n[values_n > 0].min(initial=step or 1.0)
        sizes_n = np.maximum(values_n, least / 2)
        return sign * np.log(sizes_n), sizes_n

    def tolerance_at(self, value: float) -> float:
        """Return ``TOLERANCE`` as a score. Accuracies of 2 and 9 % are not equal, although their errors nearly are."""
        odds = value / (1 - value) if self.is_share and 0 < value < 0.5 else 1.0
        return math.log1p(TOLERANCE * odds)


class _PairedScores(NamedTuple):
    """The scores of a pair under one condition, by seed, and the least variance of each side."""

    sides: tuple[dict[int, float], dict[int, float]]
    floors: tuple[float, float]
    luck_variance: float
    tolerance: float


def estimate_difference(
    pairs: Sequence[tuple[VariantSample, VariantSample]], scale: Scale
) -> DifferenceEstimate | None:
    """Compare two variants by each seed's mean score over some conditions.

    Args:
        pairs: their samples under each condition.
        scale: that of the results.

    Returns:
        None if a result was not measured, if all runs failed, or if there are fewer than two seeds.
    """
    if not all(_is_measured(sample) for pair in pairs for sample in pair):
        return None
    conditions = [scores for pair in pairs if (scores := _score_pair(*pair, scale))]
    if not conditions:
        return None
    count = len(conditions)
    floors = np.mean([each.floors for each in conditions], axis=0).tolist()
    sides = [each.sides for each in conditions]
    if all(a.keys() & b.keys() for a, b in sides):
        parts = [_mean_of_conditions([{s: a[s] - b[s] for s in a if s in b} for a, b in sides])]
        floors = [sum(floors)]
    else:
        parts = [_mean_of_conditions([a for a, _ in sides]), -_mean_of_conditions([b for _, b in sides])]
    if min(map(len, parts)) < 2:
        return None
    variances = [max(float(part.var(ddof=1)), floor) for part, floor in zip(parts, floors, strict=True)]
    luck_variance = fmean(each.luck_variance for each in conditions)
    luck_variance *= LUCK_CORRELATION + (1 - LUCK_CORRELATION) / count
    return DifferenceEstimate(
        behind=sum(float(part.mean()) for part in parts),
        variances=tuple(zip(variances, map(len, parts), strict=True)),
        luck_variance=luck_variance + _FLOAT_ERROR**2,
        tolerance=min(each.tolerance for each in conditions),
    )


def _is_measured(sample: VariantSample) -> bool:
    return all(seed in sample.failed or math.isfinite(value) for seed, value in sample.values.items())


def _score_pair(first: VariantSample, second: VariantSample, scale: Scale) -> _PairedScores | None:
    values_n = np.array([*first.values.values(), *second.values.values()], float)
    is_known_n = np.isfinite(values_n)
    if not is_known_n.any():
        return None
    known_k = values_n[is_known_n]
    scores_k, sizes_k = scale.score(known_k, max(first.step, second.step))
    scores_n = np.full(len(values_n), scores_k.max() + math.log(FAILURE))
    scores_n[is_known_n] = scores_k
    # A count may agree on all seeds by chance. So may failure, which is a step of its own.
    split = len(first.values)
    steps_n = np.repeat([first.step, second.step], [split, len(second.values)]).astype(float)
    steps_n[is_known_n] = np.minimum(steps_n[is_known_n] / sizes_k, 1)
    steps_n[~is_known_n] = math.log(FAILURE)
    rounding_n = steps_n**2 / 12
    # Variants with the same results on every seed have had the same luck.
    # That says little after short searches, which may both have ended where they began.
    is_same = first.values.keys() == second.values.keys() and max(first.luck, second.luck) < TOLERANCE
    is_same = is_same and bool(np.abs(scores_n[:split] - scores_n[split:]).max() < _FLOAT_ERROR)
    return _PairedScores(
        sides=(
            dict(zip(first.values, scores_n[:split].tolist(), strict=True)),
            dict(zip(second.values, scores_n[split:].tolist(), strict=True)),
        ),
        floors=(float(rounding_n[:split].mean()), float(rounding_n[split:].mean())),
        luck_variance=0.0 if is_same else first.luck**2 + second.luck**2,
        tolerance=scale.tolerance_at(float(known_k.mean())) if is_known_n.all() else 0.0,
    )


def _mean_of_conditions(scores: Sequence[Mapping[int, float]]) -> np.ndarray:
    """Return the mean of each seed that all conditions have. Conditions with seeds of their own are joined in order."""
    shared = [seed for seed in scores[0] if all(seed in each for each in scores)]
    rows = [[each[seed] for seed in shared or each] for each in scores]
    return np.array(list(map(fmean, zip(*rows, strict=False))))
