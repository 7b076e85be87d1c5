"""Laws of a positive quantity y along an axis m, fitted by least squares on logarithms.

    power:        y = c m^b
    saturating:   y = y∞ m / (m + m0), or y∞ (m + m0) / m if it falls, as costs do

The second is what theory gives for the best learning rate and the steps at batch size m. Intervals are by profile
likelihood, as in ``critical_size_fits.py``: they cover all curves that an F test does not reject.

Paper: McCandlish, Kaplan, Amodei, An Empirical Model of Large-Batch Training, 2018, https://arxiv.org/abs/1812.06162
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from scipy.special import fdtri

Form = Literal["saturating", "power"]

FEWEST = 3  # values for a law: its two numbers, and one for their intervals
_POINTS = 4001  # of the grid for b or log m0
_STEEPEST = 3.0  # largest exponent
_BEYOND = 1000.0  # m0 lies within this factor of the measured values


@dataclass(frozen=True, eq=False)
class ScalingLaw:
    """A fitted law, with all others of its form that the measurements admit.

    Args:
        form: "saturating" or "power".
        falls: a saturating law falls towards its limit.
        shapes_B: b, or log m0, of the admitted curves; the best first.
        levels_B: the best log c, or log y∞, with each.
        slack_B: how far that may move before the curve is rejected.
        squares: weighted mean of the best curve's squared residuals.
        ends: the interval of b, or of log m0.
    """

    form: Form
    falls: bool
    shapes_B: np.ndarray
    levels_B: np.ndarray
    slack_B: np.ndarray
    squares: float
    ends: tuple[float, float]

    def at(self, m: float) -> float:
        """Return y at a value of the axis."""
        return math.exp(self._log_predictions(m)[0])

    def interval(self, m: float) -> tuple[float, float]:
        """Return the smallest and largest y of the admitted curves."""
        logs_B = self._log_predictions(m)
        return math.exp((logs_B - self.slack_B).min()), math.exp((logs_B + self.slack_B).max())

    def _log_predictions(self, m: float) -> np.ndarray:
        return (
            self.levels_B + _log_curve_shape(self.form, self.falls, self.shapes_B, np.array([float(m)]))[:, 0]
        )

    def shape(self) -> tuple[float, float, float]:
        """Return the exponent b, or m0, with the ends of its interval."""
        best, low, high = map(float if self.form == "power" else math.exp, (self.shapes_B[0], *self.ends))
        return best, low, high

    @property
    def factor(self) -> float:
        """The factor c, or the limit y∞."""
        return math.exp(self.levels_B[0])


def fit_scaling_law(
    m: Sequence[float], y: Sequence[float], form: Form, level: float, falls: bool = False
) -> ScalingLaw:
    """Fit a law to at least ``FEWEST`` positive values; ``level`` is the confidence of its intervals.

    A value's weight is proportional to m. Predictions are for larger runs, and no form is exact over the whole axis.
    But large runs need not scatter less, so the interval of b or m0 also covers that of a fit with equal weights.
    """
    m_K, logs_K = np.asarray(m, np.float64), np.log(y)
    weight_K = m_K / m_K.sum()
    if form == "power":
        shapes_B = np.linspace(-_STEEPEST, _STEEPEST, _POINTS)
    else:
        shapes_B = np.linspace(math.log(m_K.min() / _BEYOND), math.log(m_K.max() * _BEYOND), _POINTS)
    rest_BK = logs_K - _log_curve_shape(form, falls, shapes_B, m_K)
    levels_B = rest_BK @ weight_K
    squares_B = np.square(rest_BK - levels_B[:, None]) @ weight_K
    freedom = len(m_K) - 2
    ratio = 1 + float(fdtri(1, freedom, level)) / freedom
    admitted = squares_B.min() * ratio
    order_B = np.argsort(squares_B, kind="stable")
    kept_B = order_B[squares_B[order_B] <= admitted]
    slack_B = np.sqrt(admitted - squares_B[kept_B])
    plain_B = rest_BK.var(1)
    either = shapes_B[(squares_B <= admitted) | (plain_B <= plain_B.min() * ratio)]
    ends = float(either.min()), float(either.max())
    return ScalingLaw(form, falls, shapes_B[kept_B], levels_B[kept_B], slack_B, float(squares_B.min()), ends)


def select_scaling_law(
    m: Sequence[float], y: Sequence[float], expected: Form, level: float, falls: bool = False
) -> ScalingLaw:
    """Return the law of the expected form, unless the other leaves far smaller squared residuals.

    A quarter is enough for a cost. A setting's must pass an F test: a wrong power law lets a large run diverge.
    """
    other: Form = "power" if expected == "saturating" else "saturating"
    usual, rival = (fit_scaling_law(m, y, form, level, falls) for form in (expected, other))
    ratio = 4 if falls else float(fdtri(len(m) - 2, len(m) - 2, 0.95))
    return rival if ratio * rival.squares < usual.squares else usual


def widen_log_interval(middle: float, ends: tuple[float, float], more: float) -> tuple[float, float]:
    """Add an independent error of the logarithm to both sides of an interval."""
    below, above = (math.hypot(math.log(end / middle), more) for end in ends)
    return middle * math.exp(-below), middle * math.exp(above)


def _log_curve_shape(form: Form, falls: bool, shapes_B: np.ndarray, m_K: np.ndarray) -> np.ndarray:
    """The value of log y without its level: [B, K]."""
    if form == "power":
        return shapes_B[:, None] * np.log(m_K)
    return (1 if falls else -1) * np.log1p(np.exp(shapes_B)[:, None] / m_K)
