"""The range of values that colours or an axis show, so that a few bad results do not make the good ones look alike."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.cm import ScalarMappable

    from raysim._report.column_formatting import Mode

IN_COLOURS, ON_AN_AXIS = 4.0, 6.0
"""How far a range reaches from the best value, in distances of the median. The eye reads places better than colours."""
_GAP = 10.0  # a value this many times as far from the best as all better ones ends the range
_NEAR = 0.01  # values within this share of the best one are never left out
_ALIKE = 1e-5  # relative differences below this may come from rounding
_BEYOND = "0.1"  # colour of bad values beyond the range
_FEW = 12  # the median of so few values says little about which of them are bad
_ORDINARY = 0.5  # of few values, colours show all that are within this share of the best one


@dataclass(frozen=True)
class RangeWithoutOutliers:
    """A range of values that leaves out those far worse than the rest.

    Args:
        low: smallest value in the range.
        high: largest value in the range.
        log: whether it needs a logarithmic scale.
        below: whether values lie below it.
        above: whether values lie above it.
        mode: which end is better; None if that is not known.
    """

    low: float
    high: float
    log: bool
    below: bool
    above: bool
    mode: Mode | None

    @classmethod
    def of(
        cls, values: Any, mode: Mode | None, reach: float = IN_COLOURS, cap: float = math.inf
    ) -> RangeWithoutOutliers:
        """Return the range of the good ones among the finite values.

        Args:
            values: an array of any shape.
            mode: which end is better; with None, far values at either end are left out.
            reach: ``IN_COLOURS`` or ``ON_AN_AXIS``.
            cap: larger values are bad however many they are, unless all are larger.
        """
        every = np.unique(np.asarray(values, np.float64))
        every = every[np.isfinite(every)]
        if not len(every):
            return cls(0.0, 1.0, False, False, False, mode)
        kept = every[every <= cap] if every[0] <= cap else every
        log = False
        if mode != "max" and kept[0] > 0:
            on_log_scale = kept[: _count_non_outliers(np.log(kept), reach, _NEAR, _ALIKE)]
            log = bool(on_log_scale[-1] > 10 * on_log_scale[0])
            kept = on_log_scale if log else kept
        if mode != "max" and not log:
            kept = _drop_worst_outliers(kept, reach)
        if mode != "min" and not log:
            kept = -_drop_worst_outliers(-kept[::-1], reach)[::-1]
        if mode and reach == IN_COLOURS and len(every) <= _FEW:
            best = kept[0 if mode == "min" else -1]
            kept = np.union1d(kept, every[(abs(every - best) <= _ORDINARY * abs(best)) & (every <= cap)])
        low, high = float(kept[0]), float(kept[-1])
        return cls(low, high, log, bool(every[0] < low), bool(every[-1] > high), mode)

    @property
    def largest(self) -> float:
        """The largest magnitude in the range."""
        return max(abs(self.low), abs(self.high))

    def holds(self, value: float) -> bool:
        """Return whether a value is in the range."""
        return self.low <= value <= self.high

    def colours(self) -> dict[str, Any]:
        """Return ``cmap`` and ``norm`` for matplotlib: bright is good, or large if that is not known."""
        from matplotlib import colormaps
        from matplotlib.colors import LogNorm, Normalize

        shades = colormaps["viridis_r" if self.mode == "min" else "viridis"]
        if self.below:
            shades = shades.with_extremes(under=_BEYOND)
        if self.above:
            shades = shades.with_extremes(over=_BEYOND if self.mode else "#fffbd0")
        low, high = self.low, self.high
        if low == high:  # matplotlib would give all values one colour, also those beyond
            room = 0.1 * abs(low) or 0.1
            low, high = low - room, high + room
        return {"cmap": shades, "norm": (LogNorm if self.log else Normalize)(low, high)}

    def add_colour_bar(self, drawn: ScalarMappable, panel: Axes, label: str, **options: Any) -> None:
        """Add the bar of something drawn in ``colours``; it has a tip at an end beyond which values lie."""
        from matplotlib.ticker import FuncFormatter

        from raysim._report.figures.ticks import Logarithmic, plain

        tips = ("neither", "min", "max", "both")[self.below + 2 * self.above]
        if self.log:
            options |= {"ticks": Logarithmic(), "format": FuncFormatter(plain)}
        bar = panel.figure.colorbar(drawn, ax=panel, extend=tips, label=label, **options)
        bar.minorticks_off()

    def format_cell_value(self, value: float) -> str:
        """Format a value with the decimals that show three digits of the range, or of itself if it is far off."""
        like = self.largest if self.holds(value) and not self.log else abs(value)
        if self.below:
            like = max(like, self.largest)
        decimals = max(0, 2 - math.floor(math.log10(like))) if like else 2
        return f"{value:.{decimals}f}" if decimals <= 5 and like < 1e4 else f"{value:.1e}"


def readable_text_colour(drawn: ScalarMappable, value: float) -> str:
    """Return the colour of text that can be read on a value's colour; cells without a value are light grey."""
    bright = not math.isfinite(value) or drawn.to_rgba(np.array([value]))[0][:3].sum() > 1.4
    return "black" if bright else "white"


def _drop_worst_outliers(ascending: np.ndarray, reach: float) -> np.ndarray:
    size = abs(ascending[0])
    return ascending[: _count_non_outliers(ascending, reach, _NEAR * size, _ALIKE * size)]


def _count_non_outliers(ascending: np.ndarray, reach: float, near: float, alike: float) -> int:
    """Return how many of the values to keep, of which the first is the best.

    The median decides, unless most values are bad. Then a wide gap does, after the best quarter or later.
    """
    distances = ascending - ascending[0]
    distinct = distances[distances > alike]  # the best alone would be no range
    fewest = max(2, len(distinct) // 4)
    gaps = [i for i in range(fewest, len(distinct)) if distinct[i] / _GAP > max(distinct[i - 1], near)]
    distinct = distinct[: gaps[0]] if gaps else distinct
    if not len(distinct):
        return len(ascending)
    median = distinct[max(0, len(distinct) // 2 - 1)]
    limit = max(reach * float(median), near)
    if distinct[-1] / 2 <= limit:  # leaving the last ones out would gain little
        limit = distinct[-1]
    return int((distances <= limit).sum())
