"""Estimates how far one variant is behind another, allowing for the seeds and for what tuning could still gain.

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
TOLERANCE = 0.02  # results within this share of each other count as equal
FAILURE = 3  # a run that diverges or misses the target counts as so many times the worst result of the pair
CORRELATION = (
    0.1  # of a variant's headroom between conditions, whose searches share their start and their seeds
)
_FLOAT_ERROR = 1e-6  # two programs for the same method may differ by about this share on every seed


class Headroom(NamedTuple):
    """What better hyper-parameters could gain on the chosen ones, as a difference of scores.

    Args:
        mean: the expected gain; infinite if the trials are too few to say.
        sd: its standard deviation.
    """

    mean: float = 0.0
    sd: float = 0.0


NO_HEADROOM = Headroom()


@dataclass(frozen=True)
class VariantSample:
    """A variant's results under one condition.

    Args:
        values: by seed; NaN if a run has none.
        failed: the seeds that diverged or missed the target.
        step: the distance between possible values of a count; 0 for other results.
        headroom: what tuning could still gain.
    """

    values: Mapping[int, float]
    failed: Collection[int] = ()
    step: float = 0.0
    headroom: Headroom = NO_HEADROOM

    @property
    def mean(self) -> float:
        """The mean over seeds; not finite unless all have a value."""
        return sum(self.values.values()) / len(self.values)


@dataclass(frozen=True)
class DifferenceEstimate:
    """The mean difference of two variants' scores, and what it says about the gap between their optima.

    A variant is behind only by what its own headroom cannot make up. The other's headroom would add to the gap.

    Args:
        behind: the mean with the chosen values; positive if the first variant is worse.
        variances: those of one run, each with its number of seeds: one entry if runs are paired, else two.
        own, other: the headroom of the first and of the second variant.
        tolerance: the largest difference that counts as equal; 0 if a run has failed.
    """

    behind: float
    variances: tuple[tuple[float, int], ...]
    own: Headroom
    other: Headroom
    tolerance: float

    @property
    def seeds(self) -> int:
        """The number of seeds of the variant that has fewer."""
        return min(n for _, n in self.variances)

    @property
    def loser_headroom(self) -> Headroom:
        """The headroom of the variant that is behind."""
        return self.own if self.behind > 0 else self.other

    @property
    def is_exact(self) -> bool:
        """True if nothing is in doubt but rounding."""
        return self.own == self.other == NO_HEADROOM and all(
            each < _FLOAT_ERROR**2 for each, _ in self.variances
        )

    def reversed(self) -> DifferenceEstimate:
        """Return the estimate with the variants swapped."""
        return replace(self, behind=-self.behind, own=self.other, other=self.own)

    def _error_and_freedom(self, headroom: Headroom) -> tuple[float, float]:
        """Return the standard error, and Satterthwaite's degrees of freedom with the headroom's variance as known."""
        variance = sum(variance / n for variance, n in self.variances) + headroom.sd**2 + _FLOAT_ERROR**2
        uncertainty = sum((variance / n) ** 2 / (n - 1) for variance, n in self.variances)
        return math.sqrt(variance), min(variance**2 / uncertainty if uncertainty else math.inf, 1e9)

    @property
    def p_value(self) -> float:
        """Student's two-sided p-value for equal optima."""
        from scipy.special import stdtr  # scipy.stats takes a second to import

        error, freedom = self._error_and_freedom(self.loser_headroom)
        return min(1.0, 2 * float(stdtr(freedom, (self.loser_headroom.mean - abs(self.behind)) / error)))

    def interval(self, level: float) -> tuple[float, float]:
        """Return by how much the first variant's optimum is behind the second's, but for a chance of ``level``."""
        return self._least_behind(level), -self.reversed()._least_behind(level)

    def _least_behind(self, level: float) -> float:
        from scipy.special import stdtrit

        error, freedom = self._error_and_freedom(self.own)
        return self.behind - self.own.mean + float(stdtrit(freedom, level / 2)) * error

    def extrapolate_to_seeds(self, seeds: int) -> DifferenceEstimate:
        """Return what so many seeds would give, if mean and spread stayed as they are."""
        return replace(self, variances=tuple((variance, seeds) for variance, _ in self.variances))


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

    def change_at(self, value: float, score: float) -> float:
        """Return by how much a result changes if its score rises by so much."""
        if self.is_share and value <= 1:
            return -Scale("min").change_at(1 - value, score)
        rise = score if self.mode == "min" else -score
        if value <= 0:
            return rise * -value
        return value * math.expm1(rise) if rise < 700 else math.inf

    def tolerance_at(self, value: float) -> float:
        """Return ``TOLERANCE`` as a score. Accuracies of 2 and 9 % are not equal, although their errors nearly are."""
        odds = value / (1 - value) if self.is_share and 0 < value < 0.5 else 1.0
        return math.log1p(TOLERANCE * odds)


class _PairedScores(NamedTuple):
    """The scores of a pair under one condition, by seed, and the least variance of each side."""

    sides: tuple[dict[int, float], dict[int, float]]
    floors: tuple[float, float]
    headrooms: tuple[Headroom, Headroom]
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
    return DifferenceEstimate(
        behind=sum(float(part.mean()) for part in parts),
        variances=tuple(zip(variances, map(len, parts), strict=True)),
        own=_mean_headroom([each.headrooms[0] for each in conditions]),
        other=_mean_headroom([each.headrooms[1] for each in conditions]),
        tolerance=min(each.tolerance for each in conditions),
    )


def _mean_headroom(headrooms: Sequence[Headroom]) -> Headroom:
    share = CORRELATION + (1 - CORRELATION) / len(headrooms)
    variance = share * fmean(each.sd**2 for each in headrooms)
    return Headroom(fmean(each.mean for each in headrooms), math.sqrt(variance))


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
    # Variants with the same trials and the same results on every seed are one method.
    is_same = first.values.keys() == second.values.keys() and first.headroom == second.headroom < (math.inf,)
    is_same = is_same and bool(np.abs(scores_n[:split] - scores_n[split:]).max() < _FLOAT_ERROR)
    return _PairedScores(
        sides=(
            dict(zip(first.values, scores_n[:split].tolist(), strict=True)),
            dict(zip(second.values, scores_n[split:].tolist(), strict=True)),
        ),
        floors=(float(rounding_n[:split].mean()), float(rounding_n[split:].mean())),
        headrooms=(NO_HEADROOM, NO_HEADROOM) if is_same else (first.headroom, second.headroom),
        tolerance=scale.tolerance_at(float(known_k.mean())) if is_known_n.all() else 0.0,
    )


def _mean_of_conditions(scores: Sequence[Mapping[int, float]]) -> np.ndarray:
    """Return the mean of each seed that all conditions have. Conditions with seeds of their own are joined in order."""
    shared = [seed for seed in scores[0] if all(seed in each for each in scores)]
    rows = [[each[seed] for seed in shared or each] for each in scores]
    return np.array(list(map(fmean, zip(*rows, strict=False))))
