"""Each variant's best result against the number of trials, which shows who needs much tuning."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator

from raysim._jobs.study.condition_panels import MOST, draw_panel_grid
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.study_record import BestSoFar
from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import axis_label, scale
from raysim._report.notebook_figure import Figure
from raysim._report.tuned_epsilon import tuned_column

from ..results.figures import draw_light_grid

_ROOM = 3.0  # the axis covers so many times the spread of the results at half of the trials and later


def chart_best_by_trial_count(best: BestSoFar) -> ChartGroup:
    """Return a line for each variant, for a report."""
    curves, metric = best.curves, best.metric
    ends = [abs(curve[-1]) for curve in curves.values() if math.isfinite(curve[-1])]
    divisor, unit = scale(metric, max(ends, default=0.0))
    series = [
        Series(
            label,
            xs=scale_and_round_values(range(1, len(curve) + 1)),
            ys=scale_and_round_values(curve, divisor),
            style="line" if len(curve) > 1 else "points",
            colour=i,
        )
        for i, (label, curve) in enumerate(curves.items())
    ]
    chart = Chart("", Axis("trials"), Axis(axis_label(tuned_column(metric), unit)), tuple(series))
    return ChartGroup("sweep", "best result so far against the number of trials", (chart,))


def draw_best_by_trial_count(name: str, best: BestSoFar, grid: Grid) -> Figure:
    """Draw a line for each variant, in a panel for each condition. ``name`` is the figure's label, and not drawn."""
    if len(grid.conditions) > MOST:
        grid = Grid.without_conditions(best.curves)
    draw = lambda panel, condition: _draw_panel(panel, best, grid, condition)
    figure = draw_panel_grid(grid, [draw])
    figure.set_label(name)
    return figure


def _draw_panel(panel: Axes, best: BestSoFar, grid: Grid, condition: str) -> None:
    curves = {
        name: np.array(each) for name, each in grid.entries_for_condition(condition, best.curves).items()
    }
    if not curves:
        return
    late = np.concatenate([curve[len(curve) // 2 :] for curve in curves.values()])
    late = late[np.isfinite(late)]
    divisor, unit = scale(best.metric, float(np.abs(late).max(initial=0)))
    most = max(map(len, curves.values()))
    for label, curve in curves.items():
        is_exhausted = (
            grid.label(label, condition) not in best.open_ended
        )  # more trials could not have helped it
        whole = np.pad(curve, (0, (most - len(curve)) * is_exhausted), "edge")
        turn = grid.variants.index(label)
        step = min(len(whole), max(len(curves), most // 5))
        style: dict[str, Any] = learning_curves.variant_style(turn) | {
            "markevery": ((len(whole) - 1 - turn) % step, step)
        }
        panel.step(
            np.arange(1, len(whole) + 1),
            whole / divisor,
            where="post",
            label=learning_curves.escape_label_keeping_math(label),
            **style,
        )
    metric = axis_label(tuned_column(best.metric), unit)
    panel.set(
        xlabel="trials",
        ylabel=learning_curves.escape_for_matplotlib(
            f"best {metric} so far" if len(grid.conditions) == 1 else metric
        ),
    )
    panel.xaxis.set_major_locator(MaxNLocator("auto", integer=True, min_n_ticks=1))
    if len(late):
        _clip_y_axis_outliers(panel, late / divisor, best.mode)
    draw_light_grid(panel)


def _clip_y_axis_outliers(panel: Axes, late: np.ndarray, mode: str) -> None:
    """Limit the vertical axis if a first trial near divergence would flatten all lines."""
    low, high = panel.get_ylim()
    room = _ROOM * max(
        float(np.ptp(late)),
        0.2 * float(np.abs(late).min()) * (mode == "min"),
        0.02 * float(np.abs(late).min()),
    )
    if mode == "min" and 0 < _ROOM * room < high - late.min():
        panel.set_ylim(late.min() - 0.05 * room, late.min() + room)
    elif mode == "max" and 0 < _ROOM * room < late.max() - low:
        panel.set_ylim(late.max() - room, late.max() + 0.05 * room)
