"""The mean difference between runs with the same seeds, and its confidence interval."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from raysim._report.column_formatting import is_loss_column


class MeanDifference(NamedTuple):
    """A mean of differences, the ends of its 95 % interval, and the number of seeds."""

    difference: float
    low: float
    high: float
    seeds: int

    @property
    def clear(self) -> bool:
        """True if there is an interval, and it excludes 0."""
        return self.low > 0 or self.high < 0


def equal(a: float, b: float) -> bool:
    """Return whether two results differ by no more than the rounding of float32."""
    return math.isclose(a, b, rel_tol=2**-23)


def is_tie(column: str, a: float, b: float) -> bool:
    """Return whether two means share a rank. Training amplifies the rounding in a loss, but not that in a count."""
    return a == b or (math.isclose(a, b, rel_tol=1e-4) if is_loss_column(column) else equal(a, b))


def paired_difference(values: Mapping[int, float], baseline: Mapping[int, float]) -> MeanDifference:
    """Return the mean of value - baseline over the n seeds that both have, ± t(0.975, n - 1) sd / √n.

    The interval is NaN for one seed. The mean is NaN too if a value is not finite, since the other seeds would flatter.
    Without any common seed, it is the difference of the means with Welch's interval, and 0 seeds.
    """
    mean, error, degrees_of_freedom, seeds = _estimate_mean_difference(values, baseline)
    if math.isnan(error):
        return MeanDifference(mean, math.nan, math.nan, seeds)
    from scipy.special import stdtrit

    half = float(stdtrit(degrees_of_freedom, 0.975)) * error
    return MeanDifference(mean, mean - half, mean + half, seeds)


def trial_seed_residual_std(values_TS: np.ndarray) -> float:
    """Return the standard deviation of runs about the sum of their trial's and their seed's effects; T, S ≥ 2."""
    rest_TS = values_TS - values_TS.mean(0) - values_TS.mean(1, keepdims=True) + values_TS.mean()
    return math.sqrt(np.square(rest_TS).sum() / math.prod(np.subtract(rest_TS.shape, 1)))


def _estimate_mean_difference(
    values: Mapping[int, float], baseline: Mapping[int, float]
) -> tuple[float, float, float, int]:
    """Return the mean difference, its standard error, the degrees of freedom, and the number of common seeds."""
    if values and baseline and not values.keys() & baseline.keys():
        return *_welch_mean_difference(np.array(list(values.values())), np.array(list(baseline.values()))), 0
    pairs = [(value, baseline[seed]) for seed, value in values.items() if seed in baseline]
    n = len(pairs)
    if not n or not np.isfinite(pairs).all():
        return math.nan, math.nan, math.nan, n
    difference_n = np.array([0.0 if equal(a, b) else a - b for a, b in pairs])
    error = float(difference_n.std(ddof=1)) / math.sqrt(n) if n > 1 else math.nan
    return float(difference_n.mean()), error, n - 1, n


def confidence_half_width(values_n: np.ndarray) -> float:
    """Return t(0.975, n - 1) sd / √n: half of Student's 95 % interval for the mean of two or more values."""
    from scipy.special import stdtrit  # the quantile of Student's t; scipy.stats takes a second to import

    n = len(values_n)
    return float(stdtrit(n - 1, 0.975) * values_n.std(ddof=1) / math.sqrt(n))


def _welch_mean_difference(a_n: np.ndarray, b_m: np.ndarray) -> tuple[float, float, float]:
    if not (np.isfinite(a_n).all() and np.isfinite(b_m).all()):
        return math.nan, math.nan, math.nan
    mean = float(a_n.mean() - b_m.mean())
    if min(len(a_n), len(b_m)) == 1:
        return mean, math.nan, math.nan
    a, b = a_n.var(ddof=1) / len(a_n), b_m.var(ddof=1) / len(b_m)  # the variances of the means
    degrees_of_freedom = (a + b) ** 2 / (a**2 / (len(a_n) - 1) + b**2 / (len(b_m) - 1)) if a + b else 1
    return mean, math.sqrt(a + b), float(degrees_of_freedom)
