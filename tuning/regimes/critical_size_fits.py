"""Estimate critical sizes, beyond which scaling stops helping, from measured costs, with confidence intervals.

The cost of reaching a target (iterations, or rounds) against a size m (batch size, clients, local steps) is fitted by

    one size:    log s(m) = c + log(1 + (m* - 1)/m)
    two sizes:   log s(m) = c + ½ log(1 + (m1* - 1)/m) + ½ log(1 + (m2* - 1)/m)

The second is the theoretical curve for MaSS on least squares, s(m) ∝ √(κ_m κ̃_m) with m1* and m2* the smaller and the
larger of L1/L and κ̃; the first is the one for SGD, s(m) ∝ κ_m with m* = L1/L. On logarithmic axes the slope is -1 up
to the first critical size (linear scaling), -1/2 between two (diminishing returns), and 0 beyond the last (saturation).

Paper: Liu, Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.special import fdtri

from raysim._core.plugin import ConfigError

POINTS, ZOOMS = 161, 5
LOOSE = 0.2  # scatter of log s that is always accepted, even if the seeds explain less
LINEAR, SATURATED = 0.4, 0.1  # shares of the cost that a doubling saves, at the borders of the regimes
BEYOND = 64.0  # critical sizes above this multiple of the largest size count as infinite


@dataclass(frozen=True)
class CriticalSizeFit:
    """Critical sizes with their intervals.

    Args:
        critical: m*, or m1* and m2*; 1 if even the first doubling gains nothing, ``inf`` if the gain ends beyond the
            measured sizes.
        intervals: (low, high) of each.
        shape: finite critical sizes of the fitted curve.
        scale: s(m) for m -> ∞.
        scatter: standard deviation of log s about the curve.
        limit: largest scatter with which the measurements follow the curve.
        level: confidence level of the intervals.
        apart: whether the measurements distinguish two sizes; if not, both are the best single one.
        unit: factor from the sizes that the methods take to the unit of the critical sizes, such as tokens.
    """

    critical: tuple[float, ...]
    intervals: tuple[tuple[float, float], ...]
    shape: tuple[float, ...]
    scale: float
    scatter: float
    limit: float
    level: float
    apart: bool = True
    unit: int = 1

    @property
    def follows(self) -> bool:
        """True if the measurements follow the curve; if not, its critical sizes are meaningless."""
        return self.scatter <= self.limit

    def curve(self, m: np.ndarray | float) -> np.ndarray:
        """Return the fitted s(m)."""
        return self.scale * scaling(m * self.unit, self.shape)

    def slope(self, m: float, to: float | None = None) -> float:
        """Return the slope of log s over log m at a size, or between two: -1 if linear, 0 at saturation."""
        to = m * 1.001 if to is None else to
        return float(np.log(self.curve(to) / self.curve(m)) / math.log(to / m))


def regime_boundaries(fit: CriticalSizeFit, low: float, high: float) -> tuple[float, float]:
    """Return the sizes at which a doubling saves ``LINEAR`` and ``SATURATED`` of the cost, on the fitted curve.

    They are 0 below ``low`` and infinite above ``high``. With one critical size they are (m* - 1)/4 and 4 (m* - 1).
    """
    sizes = np.geomspace(low, high, 2000)
    saved = 1 - fit.curve(2 * sizes) / fit.curve(sizes)
    linear, saturated = (
        float(np.interp(-share, -saved, sizes, 0.0, math.inf)) for share in (LINEAR, SATURATED)
    )
    return linear, saturated


def scaling(m: np.ndarray | float, critical: Sequence[float]) -> np.ndarray:
    """Return s(m) / s(∞) for one or two critical sizes: the geometric mean of 1 + (m* - 1)/m.

    Args:
        m: sizes, 1 or more.
        critical: critical sizes, 1 or more and finite.
    """
    m = np.asarray(m, np.float64)
    logs = [np.log1p((size - 1) / m) for size in critical]
    return np.exp(sum(logs) / len(logs))


def fit(
    m: Sequence[float], cost: Sequence[float | np.ndarray], sizes: int, level: float = 0.95, unit: int = 1
) -> CriticalSizeFit:
    """Fit critical sizes by least squares on logarithms, with intervals by profile likelihood.

    With K sizes and p fitted numbers, an interval holds the values of a critical size whose best curve has at most
    1 + F(1, K - p)/(K - p) times the squared residuals of the best curve of all, where F is the quantile at ``level``.
    The scatter thus comes from the measurements, whether few seeds or another shape of the curve cause it. The cost of
    each size should be a mean over the same seeds.

    Measurements follow the curve if their scatter is small, or explained by the seeds: at most the 95 % quantile of
    F(K - p, K (seeds - 1)) times the variance of the mean over seeds.

    Two sizes are distinguished if an F test at ``level`` rejects the curve with a single size. If not, ``critical``
    repeats that size, and the intervals are still those of the curve with two.

    Args:
        m: increasing sizes, 1 or more.
        cost: positive cost of each size, or those of its seeds; sizes with a cost that is not finite are left out.
        sizes: 1 or 2.
        level: confidence, in (0, 1).
        unit: the critical sizes are those of ``unit`` times m, so that they may lie below m = 1.

    Raises:
        ConfigError: too few measurements.
    """
    kept = [(size, np.atleast_1d(c)) for size, c in zip(m, cost, strict=True) if np.isfinite(c).all()]
    x, y = np.array([size * unit for size, _ in kept], np.float64), np.log([c.mean() for _, c in kept])
    freedom = len(x) - 1 - sizes
    if freedom < 1:
        raise ConfigError(
            f"A fit of {sizes} critical size{'s' * (sizes > 1)} needs at least {sizes + 2} sizes at which the target "
            f"was reached, got {len(x)}. Use more values, raise max_rounds, or choose an easier target."
        )
    top = x.max() * BEYOND
    axis = np.linspace(0, math.log(top), POINTS)
    best = _grid_search(x, y, sizes, axis)
    least = max(float(_sum_squared_residuals(x, y, best)), 1e-16)
    admitted = least * (1 + float(fdtri(1, freedom, level)) / freedom)
    apart, logs = True, best
    if sizes == 2:
        single = _grid_search(x, y, 1, axis).repeat(2)
        apart = bool(_sum_squared_residuals(x, y, single) > admitted)
        logs = best if apart else single
    intervals = tuple(
        _profile_confidence_interval(x, y, sizes, place, axis, best, admitted) for place in range(sizes)
    )
    shape = tuple(float(size) for size in np.exp(logs))
    critical = tuple(_open(size, x) for size in shape)
    scale = math.exp(float(np.mean(y - _log_cost_curve(x, logs))))
    scatter = math.sqrt(float(_sum_squared_residuals(x, y, logs)) / freedom)
    limit = max(LOOSE, _log_cost_seed_noise([c for _, c in kept], freedom))
    return CriticalSizeFit(critical, intervals, shape, scale, scatter, limit, level, apart, unit)


def _log_cost_seed_noise(costs: Sequence[np.ndarray], freedom: int) -> float:
    """Scatter of log s that the seeds explain; 0 with one seed."""
    seeds = min(len(c) for c in costs)
    if seeds < 2:
        return 0.0
    variance = float(np.mean([np.log(c).var(ddof=1) for c in costs])) / seeds  # of the mean
    return math.sqrt(variance * float(fdtri(freedom, len(costs) * (seeds - 1), 0.95)))


def _open(size: float, x: np.ndarray) -> float:
    """A critical size; infinite at the end of the search."""
    return math.inf if size > x.max() * BEYOND * 0.9 else size


def _log_cost_curve(x: np.ndarray, logs: np.ndarray) -> np.ndarray:
    """The value of log s(m) - c for logs [..., sizes] of critical sizes: [..., K]."""
    return np.log1p(np.expm1(logs)[..., None] / x).mean(-2)


def _sum_squared_residuals(x: np.ndarray, y: np.ndarray, logs: np.ndarray) -> np.ndarray:
    """Sum of squared residuals with the best c, for logs [..., sizes]."""
    residual = y - _log_cost_curve(x, logs)
    return np.square(residual - residual.mean(-1, keepdims=True)).sum(-1)


def _grid_search(x: np.ndarray, y: np.ndarray, sizes: int, axis: np.ndarray) -> np.ndarray:
    """The logarithms of the critical sizes that fit best, sorted. A grid is refined around its best point."""
    axes, best = [axis] * sizes, np.zeros(sizes)
    for _ in range(ZOOMS):
        grid = np.stack(np.meshgrid(*axes, indexing="ij"), -1)
        squares = _sum_squared_residuals(x, y, grid)
        best = grid[np.unravel_index(int(squares.argmin()), squares.shape)]
        steps = [a[1] - a[0] for a in axes]
        axes = [
            np.linspace(max(b - 2 * h, axis[0]), min(b + 2 * h, axis[-1]), 21)
            for b, h in zip(best, steps, strict=True)
        ]
    return np.sort(best)


def _profile_confidence_interval(
    x: np.ndarray, y: np.ndarray, sizes: int, place: int, axis: np.ndarray, best: np.ndarray, admitted: float
) -> tuple[float, float]:
    """Return the smallest and largest value of one critical size whose curve is accepted."""
    own = np.sort(np.append(axis, best[place]))
    if sizes == 1:
        squares = _sum_squared_residuals(x, y, own[:, None])
    else:
        other = np.sort(np.append(axis, best[1 - place]))
        grid = np.stack(np.meshgrid(own, other, indexing="ij"), -1)
        squares = _sum_squared_residuals(x, y, grid)
        wrong = grid[..., 0] > grid[..., 1] if place == 0 else grid[..., 0] < grid[..., 1]
        squares = np.where(wrong, math.inf, squares).min(1)
    inside = np.flatnonzero(squares <= admitted)
    low, high = (
        _interpolate_crossing(own, squares, admitted, int(i), side)
        for i, side in ((inside[0], -1), (inside[-1], 1))
    )
    return float(np.exp(low)), _open(float(np.exp(high)), x)


def _interpolate_crossing(own: np.ndarray, squares: np.ndarray, admitted: float, i: int, side: int) -> float:
    """Return the point where the profile crosses the threshold, interpolated between two grid points."""
    j = i + side
    if not 0 <= j < len(own) or not math.isfinite(squares[j]):
        return float(own[i])
    share = (admitted - squares[i]) / (squares[j] - squares[i])
    return float(own[i] + share * (own[j] - own[i]))
