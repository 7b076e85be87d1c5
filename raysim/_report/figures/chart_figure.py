"""Draws the charts of a report with matplotlib."""

from __future__ import annotations

import math
import textwrap
from typing import Any, Literal

import numpy as np
from matplotlib.axes import Axes

from raysim._report import learning_curves
from raysim._report.chart_data import Axis, ChartGroup, Series
from raysim._report.figures.legends import add_legend
from raysim._report.notebook_figure import Figure

_MAX_TICKS = 8


def draw_charts(group: ChartGroup) -> Figure:
    """Draw a panel for each chart, with one legend."""
    count = max(1, len(group.charts))
    columns = max(1, min(group.columns, count))
    rows = math.ceil(count / columns)
    figure = Figure(figsize=(2.4 + 3.4 * columns, 1.2 + 2.7 * rows), layout="constrained")
    legend = {}
    for number, chart in enumerate(group.charts, 1):
        panel = figure.add_subplot(rows, columns, number)
        for series in chart.series:
            _draw_series(panel, series)
        _configure_axis(panel, "x", chart.x)
        _configure_axis(panel, "y", chart.y)
        panel.set_title(learning_curves.escape_label_keeping_math(chart.title), fontsize="medium")
        learning_curves.quieten(panel)
        handles, labels = panel.get_legend_handles_labels()
        legend |= dict(zip(labels, handles, strict=True))
    figure.suptitle(learning_curves.escape_label_keeping_math(group.title), fontsize="large")
    add_legend(
        figure,
        list(legend.values()),
        list(legend),
        textwrap.fill(learning_curves.escape_for_matplotlib(group.caption, 400), 70),
    )
    return figure


def _draw_series(panel: Axes, series: Series) -> None:
    x_n, y_n, low_n, high_n = (
        np.array(each, float) for each in (series.xs, series.ys, series.low, series.high)
    )
    looks: dict[str, dict[str, Any]] = {
        "line": {"marker": ""},
        "dashed": {"marker": "", "linestyle": "--"},
        "points": {"marker": "o", "linestyle": ""},
        "chosen": {
            "marker": "*",
            "linestyle": "",
            "color": "black",
            "markerfacecolor": "black",
            "markersize": 9,
        },
    }
    look = learning_curves.variant_style(series.colour) | looks[series.style]
    panel.plot(x_n, y_n, label=learning_curves.escape_label_keeping_math(series.label), **look)
    if series.low and look["linestyle"]:
        panel.fill_between(x_n, low_n, high_n, color=look["color"], alpha=0.15, linewidth=0)
    elif series.low:
        panel.vlines(x_n, low_n, high_n, color=look["color"], alpha=0.6)


def _configure_axis(panel: Axes, name: Literal["x", "y"], axis: Axis) -> None:
    drawn = panel.xaxis if name == "x" else panel.yaxis
    drawn.set_label_text(learning_curves.escape_for_matplotlib(axis.title))
    highest = drawn.get_data_interval()[1]
    if axis.is_log and highest > 0:
        learning_curves.make_logarithmic(panel, math.log10(highest / drawn.get_minpos()), name)
    if axis.ticks:
        places = range(0, len(axis.ticks), math.ceil(len(axis.ticks) / _MAX_TICKS))
        drawn.set_ticks(
            places,
            [learning_curves.escape_for_matplotlib(axis.ticks[i], 24) for i in places],
            rotation=25,
            ha="right",
        )
    if axis.low is not None or axis.high is not None:
        # The margins follow the range that is shown, and not the outliers.
        to_scale = drawn.get_transform()
        lowest = drawn.get_minpos() if axis.is_log else drawn.get_data_interval()[0]
        ends = to_scale.transform(np.clip([lowest, highest], axis.low, axis.high))
        limits = to_scale.inverted().transform(ends + np.ptp(ends) * np.array([-0.04, 0.04]))
        panel.set(**{f"{name}lim": limits})
