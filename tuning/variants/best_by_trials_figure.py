"""Each variant's best result against the number of trials, which shows who needs much tuning."""

from __future__ import annotations

import numpy as np

from raysim._jobs.study.condition_panels import MOST, draw_panel_grid
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.study_record import BestSoFar
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import axis_label, scale
from raysim._report.figures.chart_figure import draw_chart
from raysim._report.notebook_figure import Figure
from raysim._report.tuned_epsilon import tuned_column

_ROOM = 3.0  # the axis covers so many times the spread of the results at half of the trials and later


def chart_best_by_trial_count(best: BestSoFar) -> ChartGroup:
    """Return a line for each variant, for a report."""
    chart = _chart_condition(best, Grid.without_conditions(best.curves), "")
    return ChartGroup("sweep", "best result so far against the number of trials", (chart,))


def draw_best_by_trial_count(name: str, best: BestSoFar, grid: Grid) -> Figure:
    """Draw a line for each variant, in a panel for each condition. ``name`` is the figure's label, and not drawn."""
    if len(grid.conditions) > MOST:
        grid = Grid.without_conditions(best.curves)
    draw = lambda panel, condition: draw_chart(panel, _chart_condition(best, grid, condition))
    figure = draw_panel_grid(grid, [draw])
    figure.set_label(name)
    return figure


def _chart_condition(best: BestSoFar, grid: Grid, condition: str) -> Chart:
    curves = grid.entries_for_condition(condition, best.curves)
    late = np.array([value for curve in curves.values() for value in curve[len(curve) // 2 :]])
    late = late[np.isfinite(late)]
    divisor, unit = scale(best.metric, float(np.abs(late).max(initial=0)))
    most = max(map(len, curves.values()), default=0)
    series = []
    for label, curve in curves.items():
        if grid.label(label, condition) not in best.open_ended:  # more trials could not have helped it
            curve = (*curve, *curve[-1:] * (most - len(curve)))
        xs, ys = scale_and_round_values(range(1, len(curve) + 1)), scale_and_round_values(curve, divisor)
        style = "line" if len(curve) > 1 else "points"
        series.append(Series(label, xs, ys, style=style, colour=grid.variants.index(label), detail="steps"))
    metric = axis_label(tuned_column(best.metric), unit)
    every = [y for each in series for y in each.ys if y is not None]
    low, high = _limit_y_axis(every, late / divisor, best.mode) if len(late) else (None, None)
    y = Axis(f"best {metric} so far" if len(grid.conditions) == 1 else metric, low=low, high=high)
    return Chart("", Axis("trials"), y, tuple(series))


def _limit_y_axis(every: list[float], late: np.ndarray, mode: str) -> tuple[float | None, float | None]:
    """Return limits of the vertical axis if a first trial near divergence would flatten all lines."""
    room = _ROOM * max(float(np.ptp(late)), (0.2 if mode == "min" else 0.02) * float(np.abs(late).min()))
    if not 0 < _ROOM * room < max(every) - min(every):
        return None, None
    return (None, float(late.min()) + room) if mode == "min" else (float(late.max()) - room, None)
