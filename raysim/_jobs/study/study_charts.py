"""A study's curves as the charts of its report."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.curves_and_heat_maps import band_caption, over_seeds
from raysim._jobs.study.panels import MOST, count_columns
from raysim._report import plots
from raysim._report.bandwidth import BANDWIDTH, times_to_target
from raysim._report.charts import Axis, Chart, ChartGroup, Series, plain_numbers
from raysim._report.tables import Runs
from raysim._report.targets import in_words
from raysim._report.units import axis_label, direction, label, scale

MAX_POINTS = 100  # of a curve


def chart_curves(
    runs: Runs, grid: Grid, pair: tuple[str, str], order: Sequence[str], target: dict[str, float] | None
) -> ChartGroup:
    """Return a chart for each condition that has runs; see ``summary.figure`` for the arguments."""
    metric, against = pair
    if against == BANDWIDTH:
        metric = "sim_seconds"
    charts = []
    for condition, levels in list(grid.titles().items())[:MOST]:
        shown, heading = grid.under(condition, runs), ", ".join(levels)
        if shown and target and against == BANDWIDTH:
            charts.append(_chart_times(heading, shown, order, target))
        elif shown:
            charts.append(_chart_means(heading, shown, order, metric, against))
    title = f"{label(metric)} against {label(against)}"
    return ChartGroup("curves", title, tuple(charts), band_caption(runs), count_columns(grid))


def _chart_means(title: str, runs: Runs, order: Sequence[str], y: str, x: str) -> Chart:
    means = {variant: over_seeds(tables, "mean") for variant, tables in runs.items()}
    per_x, x_unit = plots.unit_of(means, x)
    per_y, y_unit = plots.unit_of(means, y)
    series = []
    for variant, mean in means.items():
        if x not in mean or y not in mean:
            continue
        x_n = mean[x].to_numpy()
        rows = np.flatnonzero(np.isfinite(x_n + mean[y].to_numpy()))
        if len(rows) > MAX_POINTS:
            rows = rows[np.linspace(0, len(rows) - 1, MAX_POINTS).round().astype(int)]
        rows = rows[np.argsort(x_n[rows], kind="stable")]
        curves = {"ys": mean}
        if len(runs[variant]) > 1:
            curves |= {"low": over_seeds(runs[variant], "min"), "high": over_seeds(runs[variant], "max")}
        values = {name: plain_numbers(table[y].to_numpy()[rows], per_y) for name, table in curves.items()}
        xs = plain_numbers(x_n[rows], per_x)
        series.append(Series(label=variant, xs=xs, style="line", colour=order.index(variant), **values))
    x_scale, y_scale, top, _ = plots.choose_scales(means, x, [y])
    limits = None
    if top is not None:
        bottom = float(plots.all_values(means, [y]).min())
        limits = None, (top + 0.1 * (top - bottom)) / per_y
    elif direction(y) == "max" and y_scale == "linear":
        heights = [value for each in series for value in (*each.ys, *each.high) if value is not None]
        limits = plots.limits_of_differences(
            means, y, min(heights, default=math.nan), max(heights, default=math.nan)
        )
    low, high = limits or (None, None)
    return Chart(
        title,
        Axis(axis_label(x, x_unit), is_log=x_scale == "log"),
        Axis(axis_label(y, y_unit), is_log=y_scale == "log", low=low, high=high),
        tuple(series),
    )


def _chart_times(title: str, runs: Runs, order: Sequence[str], target: dict[str, float]) -> Chart:
    times = times_to_target(runs, target)
    divisor, unit = scale("sim_seconds", float(times["seconds"].fillna(0).max()))
    series = [
        Series(
            str(variant),
            xs=plain_numbers(part[BANDWIDTH]),
            ys=plain_numbers(part["seconds"], divisor),
            low=plain_numbers(part["seconds_min"], divisor),
            high=plain_numbers(part["seconds_max"], divisor),
            colour=order.index(str(variant)),
        )
        for variant, part in times.groupby("variant", sort=False)
    ]
    y = Axis(f"simulated time to {in_words(target)}, {unit}", is_log=True)
    return Chart(title, Axis("bandwidth, bit/s", is_log=True), y, tuple(series))
