"""Figures of a sweep: lines, heat maps and parallel coordinates of the metric over the varied fields."""

from __future__ import annotations

import json
import math
import textwrap
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import pandas as pd
from matplotlib.collections import LineCollection
from matplotlib.patheffects import withStroke

from raysim._experiment.config.list_fields import format_field_value
from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import axis_label, format_count, format_with_unit, is_loss_column, scale
from raysim._report.field_labels import field_labels
from raysim._report.figures.axis_range import ON_AN_AXIS, RangeWithoutOutliers, readable_text_colour
from raysim._report.figures.chart_figure import draw_charts
from raysim._report.figures.legends import add_legend
from raysim._report.learning_curves import escape_for_matplotlib
from raysim._report.notebook_figure import Figure
from raysim._report.tuned_epsilon import tuned_column

from ..search.spaces import Listed
from . import table as tables

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from ..storage.run_records import Run
    from ..storage.sweep_metadata import SweepOutline


class SweepPlotter:
    """Shared state and helpers for a sweep's figures: values in one unit, their range, and scales.

    Args:
        runs: runs of the sweep.
        outline: the sweep.
    """

    def __init__(self, runs: list[Run], outline: SweepOutline) -> None:
        self.runs = runs
        self.outline = outline
        self.metric = outline.block.metric
        self.table = tables.summary_table(runs, outline)
        for field in outline.spaces:
            if not self.numeric(field):  # pandas would leave null out of groups
                self.table[field] = [format_field_value(value) for value in self.table[field]]
        self.labels = field_labels(outline.spaces)
        self.names = {field: escape_for_matplotlib(words) for field, words in self.labels.items()}
        means = self.table[self.metric]
        mode = outline.mode
        self.divisor, unit = scale(self.metric, RangeWithoutOutliers.of(means, mode, ON_AN_AXIS).largest)
        at = outline.block.which
        self.label = f"{at} {axis_label(tuned_column(self.metric), unit)}"
        values: dict[int, list[float]] = {}
        for run in runs:
            values.setdefault(run.trial, []).append(self.value(run))
        for trial, trial_values in values.items():  # seeds that missed the target are not drawn
            values[trial] = [value for value in trial_values if math.isfinite(value)] or trial_values
        self.table["_mean"] = means / self.divisor
        for name, end in (("_low", min), ("_high", max)):
            self.table[name] = [end(values[trial]) for trial in self.table["trial"]]
        cap = self._max_plotted_loss() / self.divisor
        self.in_colours = RangeWithoutOutliers.of(self.table["_mean"], mode, cap=cap)
        self.on_axis = RangeWithoutOutliers.of(self.table["_mean"], mode, ON_AN_AXIS, cap)
        self.ends = self._clipping_limits()
        self.off = (self.table["_mean"] < self.ends[0]) | (self.table["_mean"] > self.ends[1])
        self.missed = self.table.get("missed", 0) == self.table["runs"]
        self.unranked = self.table[self.metric].isna()
        self.unmeasured = self.unranked & ~self.missed & (self.table["diverged"] + self.table["failed"] == 0)

    def _max_plotted_loss(self) -> float:
        """The largest loss to draw: twice that before training."""
        start = [run.rows[0].get(self.metric, math.nan) for run in self.runs if run.rows]
        start = [value for value in start if math.isfinite(value) and value > 0]
        return (
            2 * max(start)
            if start and is_loss_column(self.metric) and self.outline.mode == "min"
            else math.inf
        )

    def _clipping_limits(self) -> tuple[float, float]:
        """The heights at which worse values are drawn: a little beyond the good configurations and their seeds."""
        shown = self.on_axis
        if not (shown.below or shown.above):
            return -math.inf, math.inf
        good = self.table[self.table["_mean"].between(shown.low, shown.high)]
        low = float(good["_low"].min())
        high = float(good["_high"].max())
        room = 0.2 * (high - low or abs(high) or 1.0)
        if shown.below:
            return low - room, math.inf
        return -math.inf, high * (shown.high / shown.low) ** 0.2 if shown.log else high + room

    def describe_best(self, best: Any) -> str:
        """Return the values and the result of the best configuration."""
        values = ", ".join(
            f"{words} = {format_field_value(best[field])}" for field, words in self.labels.items()
        )
        title = "tied for best" if bool(best["tied"]) else "best"
        return f"{title}: {values}, {format_with_unit(self.metric, best[self.metric])}"

    def value(self, run: Run) -> float:
        """Return the value of a run in the figure's unit."""
        return run.value(self.metric, self.outline.mode, self.outline.block.at) / self.divisor

    def numeric(self, field: str) -> bool:
        """Return whether the values of a field are numbers."""
        return pd.api.types.is_numeric_dtype(self.table[field]) and self.table[field].dtype != bool

    def value_to_position_map(self, field: str) -> Any:
        """Return a function from values of a field to positions on its axis."""
        if self.numeric(field):
            return lambda values: np.asarray(values, np.float64)
        order = list(dict.fromkeys(self.table.sort_values("trial")[field].astype(str)))
        return lambda values: np.array([order.index(str(v)) for v in values], np.float64)

    def choose_x_and_line_fields(self) -> tuple[str, str] | None:
        """Of two fields, return that of the horizontal axis, and the one with few enough values for a line each."""
        spaces = self.outline.spaces
        counts = {path: self.table[path].nunique() for path in spaces if isinstance(spaces[path], Listed)}
        few = [path for path, count in counts.items() if count <= _MAX_LINES]
        if len(spaces) != 2 or not few or self.outline.uses_pbt:
            return None
        by = min(few, key=lambda path: (self.numeric(path), path.endswith("lr"), counts[path]))
        return next(path for path in spaces if path != by), by

    def why_unranked(self, unranked: Any) -> str:
        """Return the reason why configurations have no value, such as "diverged or target missed"."""
        words = {
            "diverged": unranked["diverged"],
            "failed": unranked["failed"],
            "target missed": self.missed[unranked.index],
            tables.NO_VALUE: self.unmeasured[unranked.index],
        }
        return " or ".join(word for word, of in words.items() if of.any())

    def is_logarithmic(self, field: str) -> bool:
        """Return whether a field's space is logarithmic, or lists 0 beside numbers of several decades."""
        if not self.numeric(field):
            return False
        values = self.table[field].to_numpy(np.float64)
        space = self.outline.spaces[field]
        positive = values[values > 0]
        if not len(positive) or values.min() < 0 or not np.isfinite(values).all():
            return False
        is_wide = isinstance(space, Listed) and values.min() == 0 and values.max() >= 100 * positive.min()
        return bool(space.log or is_wide)

    def scale_axis(self, panel: Any, field: str, axis: Literal["x", "y"]) -> None:
        """Give the axis of a field its scale."""
        if self.is_logarithmic(field):
            learning_curves.set_log_scale_with_zero(panel, self.table[field].to_numpy(np.float64), axis)

    def add_title(self, out: Figure) -> Figure:
        """Say above the figure over how many seeds its results are averaged, if there are several."""
        if (seeds := len(self.outline.seeds)) > 1:
            out.suptitle(f"means of {seeds} seeds", fontsize="medium")
        return out


_MAX_LINES = 8  # maximum values of a field that each get their own line
_GREY = 8  # the number of the colour for trials in the background
_FATES = ("", "diverged", "missed", "no value", "stopped")
_CELLS = 20  # maximum values along an axis for a heat map with numbers


def figure(runs: list[Run], outline: SweepOutline) -> Figure:
    """Draw the metric over the varied fields.

    Args:
        runs: runs of the sweep.
        outline: the sweep.

    Returns:
        A figure without a window.
    """
    drawing = SweepPlotter(runs, outline)
    fields = list(outline.spaces)
    listed = sum(isinstance(space, Listed) for space in outline.spaces.values())
    if len(fields) == 2 and listed != 1:
        return _draw_heat_map(drawing, fields) if listed else _draw_scatter(drawing, fields)
    return draw_charts(chart_metric(drawing))


def chart_metric(drawing: SweepPlotter, title: str = "") -> ChartGroup:
    """Return the metric against each field; if one of two fields has few values, one chart with a line for each."""
    table = drawing.table
    along, by = drawing.choose_x_and_line_fields() or (None, None)
    charts = tuple(_chart_field(drawing, field, by) for field in ([along] if along else drawing.labels))
    caption = []
    if table["runs"].max() > 1:
        caption.append(f"mean of {len(drawing.outline.seeds)} seeds, with minimum and maximum")
    if unranked := drawing.unranked.sum():
        caption.append(f"no result for {unranked} of {len(table)} ({charts[0].why_missing})")
    if len(beyond := table.loc[drawing.off, "_mean"]):
        end = f"up to {beyond.max():.3g}" if drawing.on_axis.above else f"down to {beyond.min():.3g}"
        caption.append(f"{format_count(len(beyond), 'poor result')} beyond the axis, {end}")
    if stopped := (table["stopped"] > 0).sum():
        caption.append(f"{stopped} stopped early by the scheduler")
    return ChartGroup("sweep", title, charts, "; ".join(caption))


def _chart_field(drawing: SweepPlotter, field: str, by: str | None) -> Chart:
    """Return the metric against a field, with a line for each value of the field ``by``."""
    x, places = _axis_and_positions(drawing, field)
    table, mode = drawing.table.assign(_x=places), drawing.outline.mode
    is_joined = drawing.numeric(field)
    if by:
        series = [
            _chart_rows(f"{drawing.labels[by]} = {format_field_value(value)}", part, is_joined, i)
            for i, (value, part) in enumerate(table.groupby(by))
        ]
    elif len(drawing.labels) == 1:
        series = [_chart_rows("trials", table, is_joined)]
    else:
        series = [replace(_chart_rows("trials", table, False, _GREY), detail="faint")]
        if table[field].nunique() < len(table):  # otherwise the line would go through every point
            best = table.dropna(subset="_mean").sort_values("_mean", ascending=mode == "min")
            series.append(_chart_rows("best of each value", best.drop_duplicates("_x"), True))
    if math.isfinite((first := table.iloc[0])["_mean"]):
        chosen = _chart_rows(drawing.describe_best(first), table.head(1), False, len(series))
        series.append(replace(chosen, style="chosen", low=(), high=()))
    low, high = scale_and_round_values(drawing.ends)
    worse = "high" if mode == "min" else "low"
    y = Axis(drawing.label, is_log=bool(drawing.on_axis.log), low=low, high=high, worse=worse)
    shown = tuple(each for each in series if each.xs or each.missing)
    return Chart("", x, y, shown, drawing.why_unranked(table[drawing.unranked]))


def _chart_rows(label: str, rows: pd.DataFrame, is_joined: bool, colour: int = 0) -> Series:
    """Return the means of some configurations, with the range of their seeds."""
    rows = rows.sort_values("_x", kind="stable")
    ranked = rows.dropna(subset="_mean")
    is_joined = is_joined and len(ranked) > 1
    has_seeds = (ranked["runs"] > 1).any()
    return Series(
        label,
        xs=scale_and_round_values(ranked["_x"]),
        ys=scale_and_round_values(ranked["_mean"]),
        low=scale_and_round_values(ranked["_low"] if has_seeds else ()),
        high=scale_and_round_values(ranked["_high"] if has_seeds else ()),
        style="line" if is_joined else "points",
        colour=colour,
        detail="joined" if is_joined else "",
        hollow=tuple(np.flatnonzero(ranked["stopped"] > 0).tolist()),
        missing=scale_and_round_values(rows.loc[rows["_mean"].isna(), "_x"]),
        is_literal=True,
    )


def _axis_and_positions(drawing: SweepPlotter, field: str) -> tuple[Axis, pd.Series]:
    """Return a field's axis, and each configuration's place on it."""
    values, title = drawing.table[field], drawing.labels[field]
    is_log = drawing.is_logarithmic(field)
    if not drawing.numeric(field):
        order = list(dict.fromkeys(drawing.table.sort_values("trial")[field]))
    elif (is_log and values.min() == 0) or not all(map(math.isfinite, values)):  # 0 has no logarithm
        order = sorted(set(values))
    else:
        return Axis(title, is_log), values
    numbers = scale_and_round_values(order if is_log else ())
    return Axis(title, ticks=tuple(map(format_field_value, order)), numbers=numbers), values.map(order.index)


def _draw_heat_map(drawing: SweepPlotter, fields: list[str]) -> Figure:
    """A heat map of the means; bright is good, and grey cells diverged or missed the target."""
    x, y = (
        sorted(fields, key=lambda f: not drawing.numeric(f))
        if len(set(map(drawing.numeric, fields))) > 1
        else fields
    )
    order = {field: _listed_value_order(drawing, field) for field in (x, y)}
    fate = drawing.unranked.astype(int) + drawing.missed + 2 * drawing.unmeasured  # positions in _FATES
    fate = fate.mask((fate == 0) & (drawing.table["stopped"] > 0), _FATES.index("stopped"))
    grids = [
        drawing.table.assign(_lost=fate).pivot_table(index=y, columns=x, values=v, dropna=False, sort=False)
        for v in ("_mean", "_lost")
    ]
    mean, unranked = (
        g.reindex(
            index=_filter_present_values(order[y], g.index),
            columns=_filter_present_values(order[x], g.columns),
        )
        for g in grids
    )
    width = 2.6 + 0.62 * mean.shape[1]
    height = 1.9 + 0.42 * mean.shape[0]
    out = Figure(figsize=(max(width, 5.0), max(height, 3.4)), layout="constrained")
    panel = out.subplots()
    image = _draw_cells(drawing, panel, mean, unranked)
    panel.set(xlabel=drawing.names[x], ylabel=drawing.names[y])
    panel.set_xticks(
        range(mean.shape[1]), [escape_for_matplotlib(format_field_value(v), 40) for v in mean.columns]
    )
    panel.set_yticks(
        range(mean.shape[0]), [escape_for_matplotlib(format_field_value(v), 40) for v in mean.index]
    )
    panel.tick_params(length=0)
    drawing.in_colours.add_colour_bar(image, panel, escape_for_matplotlib(drawing.label))
    return drawing.add_title(out)


def _draw_cells(drawing: SweepPlotter, panel: Any, mean: pd.DataFrame, unranked: pd.DataFrame) -> Any:
    """Draw the cells of a heat map, with their numbers if there are few."""
    values = np.ma.masked_invalid(mean.to_numpy(np.float64))
    panel.set_facecolor("0.85")
    image = panel.imshow(values, aspect="auto", origin="lower", **drawing.in_colours.colours())
    if max(mean.shape) > _CELLS:
        return image
    # A stopped configuration may have a better number, of an earlier round.
    best = drawing.table["_mean"].iloc[0]
    for (i, j), value in np.ndenumerate(values.filled(math.nan)):
        fate = int(np.nan_to_num(unranked.to_numpy(np.float64)[i, j]))
        text = drawing.in_colours.format_cell_value(value) if math.isfinite(value) else _FATES[fate]
        text += "\nstopped" if _FATES[fate] == "stopped" else ""
        look = {"color": readable_text_colour(image, value), "size": 8 if math.isfinite(value) else 6}
        panel.text(j, i, text, ha="center", va="center", weight="bold" if value == best else "normal", **look)
    return image


def _draw_scatter(drawing: SweepPlotter, fields: list[str]) -> Figure:
    """Each configuration as a point in two fields, with its mean as colour."""
    out = Figure(figsize=(6.4, 4.6), layout="constrained")
    panel = out.subplots()
    x, y = fields
    stable = drawing.table[~drawing.unranked].iloc[::-1]  # the best on top
    look = {"c": stable["_mean"], "edgecolors": "0.3", "linewidths": 0.5, **drawing.in_colours.colours()}
    points = panel.scatter(stable[x], stable[y], s=60, **look)
    gone = drawing.table[drawing.unranked]
    if len(gone):
        panel.plot(gone[x], gone[y], "X", color="0.5", markersize=8, label=drawing.why_unranked(gone))
        add_legend(out, *panel.get_legend_handles_labels())
    panel.set(xlabel=drawing.names[x], ylabel=drawing.names[y])
    drawing.scale_axis(panel, x, "x")
    drawing.scale_axis(panel, y, "y")
    learning_curves.quieten(panel)
    drawing.in_colours.add_colour_bar(points, panel, escape_for_matplotlib(drawing.label))
    return drawing.add_title(out)


def _filter_present_values(order: list[Any], there: Any) -> list[Any]:
    return [value for value in order if value in list(there)]


def _listed_value_order(drawing: SweepPlotter, field: str) -> list[Any]:
    """Return the listed values of a field as the drawing's table has them."""
    there = dict(zip(drawing.table["trial"], drawing.table[field], strict=True))
    drawn = {json.dumps(run.values[field]): there[run.trial] for run in drawing.runs}
    listed = map(json.dumps, drawing.outline.spaces[field].every())  # type: ignore[union-attr]
    return [drawn[value] for value in listed if value in drawn]


_MARGIN = 0.07  # margin above and below the values of an axis
_TICKS = 12  # maximum values of a field that each get a tick
_LETTERS = 20  # maximum characters of a value
# Spread of lines with equal values: fraction of the gap to the next value, and maximum fraction of the axis.
_SPREAD = 0.35, 0.05


def parallel_coordinates(runs: list[Run], outline: SweepOutline) -> Figure:
    """Draw each configuration as a line across an axis for each field, coloured by its mean, with the best one on top.

    Args:
        runs: runs of the sweep.
        outline: the sweep.

    Returns:
        A figure without a window.
    """
    drawing = SweepPlotter(runs, outline)
    fields = list(outline.spaces)
    out = Figure(figsize=(2.4 + 1.7 * len(fields), 4.5), layout="constrained")
    panel = out.subplots()
    panel.set(xlim=(-0.1, len(fields) - 0.9), ylim=(0, 1), yticks=[])
    axes = [_add_parallel_axis(drawing, panel, field) for field in fields]
    heights = np.stack(
        [_parallel_axis_positions(drawing, *pair) for pair in zip(axes, fields, strict=True)], 1
    )
    lines = np.stack([np.broadcast_to(np.arange(len(fields)), heights.shape), heights], 2)
    stable = (~drawing.unranked & np.isfinite(drawing.table["_mean"])).to_numpy()
    if not stable.all():
        fate = "diverged or failed" + " or target missed" * bool(drawing.missed.any())
        fate += f" or {tables.NO_VALUE}" * bool(drawing.unmeasured.any())
        unranked = LineCollection(list(lines[~stable]), colors="0.8", linewidths=1, label=fate)
        panel.add_collection(unranked)
    if stable.any():
        _draw_ranked_configs(drawing, panel, lines, np.flatnonzero(stable))
    panel.set_xticks(range(len(fields)), [textwrap.fill(drawing.names[field], _LETTERS) for field in fields])
    panel.tick_params(length=0, labeltop=True, labelbottom=False)
    panel.spines[:].set_visible(False)
    add_legend(out, *panel.get_legend_handles_labels())
    return drawing.add_title(out)


def _draw_ranked_configs(drawing: SweepPlotter, panel: Axes, lines: np.ndarray, order: np.ndarray) -> None:
    """Draw the configurations that have a mean; ``order`` lists the best first."""
    values = drawing.table["_mean"].to_numpy(np.float64)
    best = drawing.table.iloc[order[0]]
    look: dict[str, Any] = {"linewidths": 1.3, **drawing.in_colours.colours()}
    drawn = LineCollection(list(lines[order[::-1]]), array=values[order[::-1]], **look)
    panel.add_collection(drawn)
    colour = drawn.to_rgba(values[order[:1]])[0]
    rim = [withStroke(linewidth=4.5, foreground="black")]
    label = escape_for_matplotlib(drawing.describe_best(best), 300)
    panel.plot(*lines[order[0]].T, color=colour, linewidth=2.5, path_effects=rim, label=label)
    drawing.in_colours.add_colour_bar(drawn, panel, escape_for_matplotlib(drawing.label), pad=0.02)


def _add_parallel_axis(drawing: SweepPlotter, panel: Axes, field: str) -> Axes:
    fields = list(drawing.outline.spaces)
    axis = panel.twinx()
    place = drawing.value_to_position_map(field)
    values = place(drawing.table[field])
    low = float(np.nanmin(values))
    high = float(np.nanmax(values))
    if low < high:
        drawing.scale_axis(axis, field, "y")
    to_scale = axis.yaxis.get_transform()
    ends = to_scale.transform(np.array([low, high]))
    edge = _MARGIN * (ends[1] - ends[0]) or 1.0
    axis.set_ylim(*to_scale.inverted().transform(ends + np.array([-edge, edge])))
    different = drawing.table[field].drop_duplicates()
    is_listed = isinstance(drawing.outline.spaces[field], Listed)  # drawn values may lie too close for ticks
    if len(different) <= (_TICKS if is_listed else 2) or not drawing.numeric(field):
        axis.set_yticks(
            place(different),
            [
                f"{v:g}" if drawing.numeric(field) else escape_for_matplotlib(_shorten_label(str(v)))
                for v in different
            ],
        )
        axis.set_yticks([], minor=True)
    axis.spines[["top", "bottom", "right"]].set_visible(False)
    axis.spines["left"].set_position(("data", fields.index(field)))
    axis.yaxis.tick_left()
    for text in axis.get_yticklabels():  # lines pass behind them
        text.set_bbox({"facecolor": "white", "edgecolor": "none", "alpha": 0.75, "pad": 0.8})
    return axis


def _parallel_axis_positions(drawing: SweepPlotter, axis: Axes, field: str) -> np.ndarray:
    """Heights, 0 to 1, at which lines cross an axis; those with the same value are spread, better ones above."""
    values = drawing.value_to_position_map(field)(drawing.table[field])
    to_height = axis.transScale + axis.transLimits
    height = pd.Series(to_height.transform(np.stack([np.zeros_like(values), values], 1))[:, 1]).round(9)
    alike = height.map(height.value_counts())
    room = min(_SPREAD[0] * float(np.min(np.diff(np.unique(height)), initial=1.0)), _SPREAD[1])
    share = height.groupby(height).cumcount() / (alike - 1).clip(lower=1)
    return np.where(alike > 1, height + room * (1 - 2 * share), height)


def _shorten_label(words: str) -> str:
    """Shorten text to fit between two axes."""
    half = _LETTERS // 2
    return words if len(words) <= _LETTERS else f"{words[:half]}…{words[-half:]}"
