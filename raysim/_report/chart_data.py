"""Figures as plain data, which a report stores and both matplotlib and the browser can draw."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

Numbers = tuple[float | None, ...]
"""Values in the unit of their axis. None is a gap."""
Style = Literal["line", "dashed", "points", "chosen"]
Detail = Literal["", "joined", "faint", "steps"]
"""Refines a style in matplotlib: dots on a solid line, small grey dots, or a staircase with a variant's markers."""


def scale_and_round_values(values: Iterable[float], divisor: float = 1.0) -> Numbers:
    """Return values in a unit, with the six digits that a chart needs."""
    return tuple(float(f"{value / divisor:.6g}") if math.isfinite(value) else None for value in values)


@dataclass(frozen=True)
class Axis:
    """An axis of a chart.

    Args:
        title: with its unit.
        is_log: whether it is logarithmic, so that a value of 0 is left out.
        ticks: the names of the places 0, 1, ..., if the values are categories.
        low: where the axis should begin, if lower values would hide the differences.
        high: where it should end.
        worse: the end with bad results, where matplotlib marks the values that are beyond it or missing.
        numbers: what the ``ticks`` stand for, if they are 0 and positive numbers that need a logarithmic axis.
    """

    title: str
    is_log: bool = False
    ticks: tuple[str, ...] = ()
    low: float | None = None
    high: float | None = None
    worse: Literal["low", "high"] | None = None
    numbers: Numbers = ()


@dataclass(frozen=True)
class Series:
    """A line or a set of points.

    Args:
        label: its name in the legend.
        xs: in ascending order; points may share one.
        ys: a value for each.
        low: the lower edge of its band, or of the points' bars; empty if there is none.
        high: the upper edge.
        style: "chosen" is for points that stand out, such as the best trial or a prediction.
        colour: the number of its colour, which a variant keeps in all charts.
        detail: see ``Detail``.
        hollow: the indices of the points that were stopped early.
        missing: the places on the horizontal axis that have no result.
        is_literal: whether dollar signs in the label are text. In a variant's label they enclose a formula.
    """

    label: str
    xs: Numbers
    ys: Numbers
    low: Numbers = ()
    high: Numbers = ()
    style: Style = "line"
    colour: int = 0
    detail: Detail = ""
    hollow: tuple[int, ...] = ()
    missing: Numbers = ()
    is_literal: bool = False

    def __post_init__(self) -> None:
        if (
            len(self.ys) != len(self.xs)
            or len(self.low) != len(self.high)
            or len(self.low) not in (0, len(self.xs))
        ):
            raise ValueError("the numbers of a series differ in length")


@dataclass(frozen=True)
class Chart:
    """One panel. Its title may be empty. ``why_missing`` names the ``missing`` results of its series in the legend."""

    title: str
    x: Axis
    y: Axis
    series: tuple[Series, ...]
    why_missing: str = ""


@dataclass(frozen=True)
class ChartGroup:
    """The panels of one figure, which share a legend.

    Args:
        kind: "search" has the trials of one variant, whose label is the title; a study may have dozens of these.
        title: what it shows.
        charts: its panels.
        caption: what lines and bands mean, and what is left out.
        columns: the panels in a row.
    """

    kind: Literal["curves", "sweep", "search", "regimes"]
    title: str
    charts: tuple[Chart, ...]
    caption: str = ""
    columns: int = 3
