"""Ticks that leave room for their labels, at any size of a figure and between any limits."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
from matplotlib import rcParams
from matplotlib.font_manager import FontProperties
from matplotlib.ticker import AutoLocator, LogLocator, MaxNLocator

_DIGIT = 0.64  # width of a digit, in font sizes
_FINE = 2.5  # decades up to which 2 and 5 get ticks too


def plain(value: float, _: Any = None) -> str:
    """Return the label of a tick on a logarithmic axis."""
    return f"{value:g}"


class Logarithmic(LogLocator):
    """Ticks at 1, 2 and 5 times the powers of ten, or at fewer of them; even steps within a narrow range."""

    def tick_values(self, vmin: float, vmax: float) -> Any:
        """Return the ticks between two limits."""
        low, high = sorted(self.nonsingular(vmin, vmax))
        return _first_non_overlapping_ticks(self.axis, _log_tick_candidates(low, high), low, high)


class Even(AutoLocator):
    """Ticks in even steps.

    Args:
        whole: whether they are whole numbers.
    """

    def __init__(self, whole: bool) -> None:
        super().__init__()
        self._whole = whole

    def tick_values(self, vmin: float, vmax: float) -> Any:
        """Return the ticks between two limits."""
        low, high = sorted(self.nonsingular(vmin, vmax))
        return _first_non_overlapping_ticks(
            self.axis, _linear_tick_candidates(low, high, self._whole), low, high
        )


def _linear_tick_candidates(low: float, high: float, whole: bool = False) -> Iterator[np.ndarray]:
    for bins in range(7, 0, -1):
        yield np.asarray(MaxNLocator(bins, steps=[1, 2, 2.5, 5, 10], integer=whole).tick_values(low, high))


def _log_tick_candidates(low: float, high: float) -> Iterator[np.ndarray]:
    exponents = np.arange(math.floor(math.log10(low)), min(math.ceil(math.log10(high)), 307) + 1)
    if high / low < 5:  # there may be a single one of 1, 2 and 5
        yield from _linear_tick_candidates(low, high)
    elif high / low < 10**_FINE:
        yield from (np.outer(10.0**exponents, steps).ravel() for steps in ((1, 2, 5), (1, 3)))
    for stride in range(1, len(exponents) + 1):
        yield from (10.0 ** exponents[exponents % stride == rest] for rest in range(min(stride, 2)))


def _first_non_overlapping_ticks(
    axis: Any, choices: Iterable[np.ndarray], low: float, high: float
) -> np.ndarray:
    """Return the first choice of two ticks or more whose labels stay apart on the axis, or else the last one."""
    box, across = axis.axes.bbox, axis.axis_name == "x"
    size = rcParams["xtick.labelsize" if across else "ytick.labelsize"]
    font = FontProperties(size=size).get_size_in_points() * axis.figure.dpi / 72
    place = axis.get_transform().transform
    ticks = np.empty(0)
    for choice in choices:
        shown = choice[(choice >= low - 1e-10 * abs(low)) & (choice <= high + 1e-10 * abs(high))]
        if len(shown) < 2:
            continue
        ticks = shown
        gaps = np.diff(place(ticks)) / np.diff(place(np.array([low, high])))
        widths = np.array([_DIGIT * len(plain(tick)) if across else 1.2 for tick in ticks])
        if np.all(
            gaps * (box.width if across else box.height) >= font * (0.8 + (widths[1:] + widths[:-1]) / 2)
        ):
            break
    return ticks
