"""Draws the charts of a report with matplotlib."""

from __future__ import annotations

import math
import textwrap
from typing import Any, Literal

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Numbers, Series
from raysim._report.figures.legends import add_legend
from raysim._report.notebook_figure import Figure

_MAX_TICKS = 24
_CAPTION_WIDTH = 70  # in letters
_LOOKS: dict[str, dict[str, Any]] = {
    "line": {"marker": ""},
    "dashed": {"marker": "", "linestyle": "--"},
    "points": {"marker": "o", "linestyle": "", "markerfacecolor": None},
    "chosen": {"marker": "*", "linestyle": "", "color": "black", "markerfacecolor": None, "markersize": 10},
    "joined": {"marker": "o", "linestyle": "-", "markerfacecolor": None, "markersize": 4},
    "faint": {"marker": "o", "linestyle": "", "color": "0.7", "markerfacecolor": None, "markersize": 3},
    "steps": {"drawstyle": "steps-post"},
}


def draw_charts(group: ChartGroup) -> Figure:
    """Draw a panel for each chart, with one legend."""
    count = max(1, len(group.charts))
    columns = max(1, min(group.columns, count))
    rows = math.ceil(count / columns)
    figure = Figure(figsize=(2.4 + 3.4 * columns, 1.2 + 2.7 * rows), layout="constrained")
    for number, chart in enumerate(group.charts, 1):
        draw_chart(figure.add_subplot(rows, columns, number), chart)
    if group.title:
        figure.suptitle(learning_curves.escape_label_keeping_math(group.title), fontsize="large")
    add_shared_legend(figure, group.caption)
    return figure


def add_shared_legend(figure: Figure, caption: str) -> None:
    """Add a legend that has each label of the panels once, below a caption."""
    lines = {line.get_label(): line for panel in figure.axes for line in panel.get_legend_handles_labels()[0]}
    note = learning_curves.escape_for_matplotlib(caption, 400)
    if len(note) > _CAPTION_WIDTH:
        note = "\n".join(textwrap.fill(part, _CAPTION_WIDTH) for part in note.split("; "))
    add_legend(figure, list(lines.values()), list(map(str, lines)), note)


def draw_chart(panel: Axes, chart: Chart) -> None:
    """Draw a chart into a panel, for figures that arrange their panels themselves."""
    for series in chart.series:
        _draw_series(panel, chart, series)
    if chart.why_missing:
        panel.plot([], [], "X", color="0.4", label=learning_curves.escape_for_matplotlib(chart.why_missing))
    if all(x is None or x % 1 == 0 for series in chart.series for x in (*series.xs, *series.missing)):
        panel.xaxis.set_major_locator(MaxNLocator("auto", steps=[1, 2, 5, 10], integer=True, min_n_ticks=1))
    _configure_axis(panel, "x", chart.x)
    _configure_axis(panel, "y", chart.y)
    panel.set_title(learning_curves.escape_label_keeping_math(chart.title), fontsize="medium")
    learning_curves.quieten(panel)


def _draw_series(panel: Axes, chart: Chart, series: Series) -> None:
    x_n = _to_places(series.xs, chart.x)
    y_n, low_n, high_n = (_to_places(each, chart.y) for each in (series.ys, series.low, series.high))
    look = learning_curves.variant_style(series.colour) | _LOOKS[series.detail or series.style]
    if series.detail == "steps":  # lines take turns with their markers, so that equal ones can be told apart
        step = min(len(x_n), max(len(chart.series), len(x_n) // 5))
        look["markevery"] = (len(x_n) - 1 - series.colour) % step, step
    if series.is_literal:
        label = learning_curves.escape_for_matplotlib(series.label, 300)
    else:
        label = learning_curves.escape_label_keeping_math(series.label)
    panel.plot(x_n, y_n, label=label, zorder=3 if series.style == "chosen" else 2, **look)
    colour = look["color"]
    if series.low and series.style in ("line", "dashed"):
        panel.fill_between(x_n, low_n, high_n, color=colour, alpha=0.15, linewidth=0)
    elif series.low:
        panel.vlines(x_n, low_n, high_n, color=colour, alpha=0.6)
        panel.plot(np.tile(x_n, 2), np.append(low_n, high_n), "_", color=colour, markersize=5)
    if hollow := list(series.hollow):
        panel.plot(x_n[hollow], y_n[hollow], "o", color=colour, markerfacecolor="white", markersize=5)
    if chart.y.worse:
        tip, edge = ("^", 0.97) if chart.y.worse == "high" else ("v", 0.03)
        is_beyond_n = np.abs(np.array(series.ys, float) - y_n) > 0
        panel.plot(x_n[is_beyond_n], y_n[is_beyond_n], tip, color=colour, markersize=8)
        # A missing result has no height, so its cross is placed in shares of the panel.
        lost = _to_places(series.missing, chart.x)
        panel.plot(lost, [edge] * len(lost), "X", color=colour, transform=panel.get_xaxis_transform())


def _to_places(values: Numbers, axis: Axis) -> np.ndarray:
    """Return where values are drawn on an axis; NaN for a gap."""
    places = np.array(values, float)
    if axis.numbers:
        return np.array(axis.numbers, float)[places.astype(int)]
    return np.clip(places, axis.low, axis.high) if axis.worse else places


def _configure_axis(panel: Axes, name: Literal["x", "y"], axis: Axis) -> None:
    drawn = panel.xaxis if name == "x" else panel.yaxis
    drawn.set_label_text(learning_curves.escape_for_matplotlib(axis.title))
    highest = drawn.get_data_interval()[1]
    if axis.numbers:
        learning_curves.set_log_scale_with_zero(panel, np.array(axis.numbers, float), name)
    elif axis.is_log and highest > 0:
        learning_curves.make_logarithmic(panel, math.log10(highest / drawn.get_minpos()), name)
    elif axis.ticks:
        places = range(0, len(axis.ticks), math.ceil(len(axis.ticks) / _MAX_TICKS))
        names = [learning_curves.escape_for_matplotlib(axis.ticks[i], 40) for i in places]
        drawn.set_ticks(places, names, rotation=25 * (name == "x"), ha="right", rotation_mode="anchor")
    if not axis.worse and (axis.low is not None or axis.high is not None):
        # The margins follow the range that is shown, and not the outliers.
        to_scale = drawn.get_transform()
        lowest = drawn.get_minpos() if axis.is_log else drawn.get_data_interval()[0]
        ends = to_scale.transform(np.clip([lowest, highest], axis.low, axis.high))
        limits = to_scale.inverted().transform(ends + np.ptp(ends) * np.array([-0.04, 0.04]))
        panel.set(**{f"{name}lim": limits})
