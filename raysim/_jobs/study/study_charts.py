"""A study's curves as the charts of its report."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from raysim._jobs.study.condition_panels import MOST, count_panels_per_row
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.curves_and_heat_maps import aggregate_over_seeds, band_caption
from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import axis_label, direction, label, scale
from raysim._report.cost_to_target import in_words
from raysim._report.run_tables import Runs
from raysim._report.time_against_bandwidth import BANDWIDTH, times_to_target

MAX_POINTS = 100  # of a curve


def chart_curves(
    runs: Runs, grid: Grid, pair: tuple[str, str], order: Sequence[str], target: dict[str, float] | None
) -> ChartGroup:
    """Return a chart for each condition that has runs; see ``summary.figure`` for the arguments."""
    metric, against = pair
    if against == BANDWIDTH:
        metric = "sim_seconds"
    charts = []
    for condition, levels in list(grid.panel_titles().items())[:MOST]:
        shown, heading = grid.entries_for_condition(condition, runs), ", ".join(levels)
        if shown and target and against == BANDWIDTH:
            charts.append(_chart_times_to_target(heading, shown, order, target))
        elif shown:
            charts.append(_chart_mean_curves(heading, shown, order, metric, against))
    title = f"{label(metric)} against {label(against)}"
    return ChartGroup("curves", title, tuple(charts), band_caption(runs), count_panels_per_row(grid))


def _chart_mean_curves(title: str, runs: Runs, order: Sequence[str], y: str, x: str) -> Chart:
    means = {variant: aggregate_over_seeds(tables, "mean") for variant, tables in runs.items()}
    per_x, x_unit = learning_curves.column_divisor_and_unit(means, x)
    per_y, y_unit = learning_curves.column_divisor_and_unit(means, y)
    series = []
    for variant, mean in means.items():
        if x not in mean or y not in mean:
            continue
        x_n = mean[x].to_numpy()
        rows = np.flatnonzero(np.isfinite(x_n + mean[y].to_numpy()))
        if len(rows) > MAX_POINTS:
            rows = rows[np.linspace(0, len(rows) - 1, MAX_POINTS).round().astype(int)]
        rows = rows[np.argsort(x_n[rows], kind="stable")]
        band = [aggregate_over_seeds(runs[variant], how) for how in ("min", "max") if len(runs[variant]) > 1]
        ys, *edges = (scale_and_round_values(table[y].to_numpy()[rows], per_y) for table in (mean, *band))
        low_n, high_n = edges or ((), ())
        xs = scale_and_round_values(x_n[rows], per_x)
        series.append(Series(variant, xs, ys, low_n, high_n, colour=order.index(variant)))
    x_scale, y_scale, top, _ = learning_curves.choose_axis_scales(means, x, [y])
    limits = None
    if top is not None:
        bottom = float(learning_curves.finite_column_values(means, [y]).min())
        limits = None, (top + 0.1 * (top - bottom)) / per_y
    elif direction(y) == "max" and y_scale == "linear":
        heights = [value for each in series for value in (*each.ys, *each.high) if value is not None]
        limits = learning_curves.y_limits_for_late_rounds(
            means, y, min(heights, default=math.nan), max(heights, default=math.nan)
        )
    low, high = limits or (None, None)
    return Chart(
        title,
        Axis(axis_label(x, x_unit), is_log=x_scale == "log"),
        Axis(axis_label(y, y_unit), is_log=y_scale == "log", low=low, high=high),
        tuple(series),
    )


def _chart_times_to_target(title: str, runs: Runs, order: Sequence[str], target: dict[str, float]) -> Chart:
    times = times_to_target(runs, target)
    divisor, unit = scale("sim_seconds", float(times["seconds"].fillna(0).max()))
    series = [
        Series(
            str(variant),
            xs=scale_and_round_values(part[BANDWIDTH]),
            ys=scale_and_round_values(part["seconds"], divisor),
            low=scale_and_round_values(part["seconds_min"], divisor),
            high=scale_and_round_values(part["seconds_max"], divisor),
            colour=order.index(str(variant)),
        )
        for variant, part in times.groupby("variant", sort=False)
    ]
    y = Axis(f"simulated time to {in_words(target)}, {unit}", is_log=True)
    return Chart(title, Axis("bandwidth, bit/s", is_log=True), y, tuple(series))
