"""The charts of a scaling probe (cost of the target and best settings), and their figure with shaded regimes."""

from __future__ import annotations

import itertools
import math
import textwrap
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._experiment.config.list_fields import format_field_value
from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import axis_label, scale
from raysim._report.field_labels import field_labels
from raysim._report.learning_curves import escape_for_matplotlib

from . import critical_size_fits
from .advice import cost_axis_title, format_size, table
from .hyperparameter_scaling_laws import is_searched_as_one_minus, near_best_tolerance, trials_near_best
from .result import Finding, RegimesResult
from .scaling_axis import axis_display_name
from .scaling_law_texts import format_percent
from .trial_measurements import TrialScorer

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from raysim._report.notebook_figure import Figure

_POINTS = 50  # of a fitted curve
_SHADES = ("#e3f0fa", "#fff3dc", "#f3e3df")  # linear scaling, diminishing returns, saturation
_REGIMES = ("linear\nscaling", "diminishing\nreturns", "saturation")
_HEIGHT, _ROW = 0.045, 0.06  # height of the marks and spacing of their rows, as fractions of the panel
_THEORY, _NOISE, _GREY = 2, 4, 8  # numbers of colours
_CAPTION = "measured: mean and range of seeds"


def chart_regimes(regimes: RegimesResult) -> tuple[ChartGroup, ...]:
    """Return the charts of each variant that has reached the target."""
    groups = []
    for label, found in regimes.findings.items():
        if found.best:
            settings = (_chart_setting(regimes, found, *each) for each in field_labels(found.spaces).items())
            groups.append(ChartGroup("regimes", label, (_chart_costs(regimes, found), *settings), _CAPTION))
    return tuple(groups)


def _chart_costs(regimes: RegimesResult, found: Finding) -> Chart:
    """Return the cost of the target, with its fit, the shape that theory gives it, and predictions."""
    block, sizes = regimes.block, sorted(found.best)
    y = Axis(cost_axis_title(block), is_log=block.target is not None)
    chart = Chart("", Axis(axis_display_name(block.axis), is_log=True), y, ())
    if not sizes:
        return chart
    rows = [(each.mean(), *each) for each in (regimes.cost(found, size) for size in sizes)]
    grid = np.geomspace(block.values[0], block.values[-1], _POINTS)
    series = [_points_with_bars("measured", sizes, rows)]
    if found.fit is not None and found.fit.follows:
        series.append(_curve("fit", grid, found.fit.curve(grid)))
    else:
        series[0] = replace(series[0], detail="joined")
    if block.target is not None and found.theory is not None and found.theory.exact:
        shape = found.theory.critical(found.simulation.local.optimizer)
        ratios = np.array([row[0] for row in rows]) / critical_size_fits.scaling(np.array(sizes), shape)
        costs = np.exp(np.log(ratios).mean()) * critical_size_fits.scaling(grid, shape)
        series.append(_curve("theory (shape)", grid, costs, style="dashed", colour=_THEORY))
    if found.laws and found.laws.hold:
        shown, expected = TrialScorer(block).score_to_display_value, found.laws.expected_score
        series += _predictions({size: list(map(shown, expected(size))) for size in block.predict})
    return replace(chart, series=tuple(series))


def _chart_setting(regimes: RegimesResult, found: Finding, path: str, words: str) -> Chart:
    """Return a field's best values and those that are nearly as good, with their law, and 1 / L_m if theory has it."""
    block, sizes, space, laws = regimes.block, sorted(found.best), found.spaces.get(path), found.laws
    height = (lambda x: 1 - x) if is_searched_as_one_minus(space) else (lambda x: x)
    x = Axis(axis_display_name(block.axis), is_log=True)
    y = Axis(f"1 - {words}" if is_searched_as_one_minus(space) else words)
    if space is None or not sizes:
        return Chart("", x, y, ())
    tried = {size: found.chosen.tried.get(size, found.tried[size][:1]) for size in sizes}
    tolerance = near_best_tolerance(block, tried)
    near = [(size, trial.point[path]) for size in sizes for trial in trials_near_best(tried[size], tolerance)]
    best = [found.settings(size)[path] for size in sizes]
    if not all(type(value) in (int, float) and height(value) > 0 for _, value in near):
        texts = list(map(format_field_value, best))
        ticks = () if all(type(value) in (int, float) for value in best) else tuple(dict.fromkeys(texts))
        points = _curve("measured", sizes, map(ticks.index, texts) if ticks else best, style="points")
        return Chart("", x, Axis(words, ticks=ticks), (points,))
    series = []
    if len(near) > len(sizes):
        label = f"within {format_percent(tolerance)} of the best"
        xs, ys = zip(*near, strict=True)
        series.append(_curve(label, xs, map(height, ys), style="points", colour=_GREY, detail="faint"))
    series.append(
        _curve("measured", sizes, map(height, best), style="points", detail="" if laws else "joined")
    )
    grid = np.geomspace(_all_axis_values(regimes)[0], _all_axis_values(regimes)[-1], _POINTS)
    if laws and laws.hold and (law := (setting := laws.settings[path]).law):
        series.append(_curve("fit", grid, (setting.factor(size) * law.at(size) for size in grid)))
        row = lambda size: (laws.point(size)[path], *(() if laws.keeps else setting.interval(size)))
        series += _predictions({size: list(map(height, row(size))) for size in block.predict})
    if found.theory is not None and found.theory.exact and path == "local.optimizer.lr":
        series.append(
            _curve("theory, 1/Lₘ", grid, map(found.theory.lr, grid), style="dashed", colour=_THEORY)
        )
    return Chart("", x, replace(y, is_log=True), tuple(series))


def _curve(label: str, xs: Iterable[float], ys: Iterable[float], **look: Any) -> Series:
    return Series(label, scale_and_round_values(xs), scale_and_round_values(ys), **look)


def _points_with_bars(label: str, sizes: Sequence[float], rows: Sequence[Sequence[float]]) -> Series:
    """Return points with bars. Each row begins with the point, and its bar spans the whole row."""
    low, high = (scale_and_round_values(map(end, rows)) for end in (min, max))
    return _curve(label, sizes, (row[0] for row in rows), low=low, high=high, style="points")


def _predictions(rows: dict[float, list[float]]) -> list[Series]:
    """Return the series of the finite predictions, if there are any. Each row is a prediction and its interval."""
    sizes = sorted(size for size, row in rows.items() if math.isfinite(row[0]))
    points = _points_with_bars("predicted, with interval", sizes, [rows[size] for size in sizes])
    return [replace(points, style="chosen", colour=1)] if sizes else []


def figure(regimes: RegimesResult) -> Figure:
    """Draw a column for each variant: the cost of the target with its fit, and below it each best setting.

    Args:
        regimes: results of a search.

    Returns:
        A figure without a window.
    """
    # These are imported late, because matplotlib takes half a second.
    from raysim._report.figures.chart_figure import add_shared_legend, draw_chart
    from raysim._report.notebook_figure import Figure

    number = len(regimes.findings)
    fields = field_labels(
        dict.fromkeys(path for finding in regimes.findings.values() for path in finding.spaces)
    )
    rows = 1 if regimes.on_grid else len(fields)
    out = Figure(figsize=(1.0 + 5.0 * number, 3.9 + 1.6 * rows), layout="constrained")
    panels = out.subplots(1 + rows, number, squeeze=False, sharex="col", height_ratios=(2.4, *[1] * rows))
    for (label, finding), (upper, *lower) in zip(regimes.findings.items(), panels.T, strict=True):
        draw_chart(upper, _chart_costs(regimes, finding))
        for panel, path in zip(lower, finding.spaces if regimes.on_grid else fields, strict=True):
            words = "learning rate" if regimes.on_grid else fields[path]
            draw_chart(panel, _chart_setting(regimes, finding, path, words))
            panel.set_ylabel(textwrap.fill(panel.get_ylabel(), 15))
        tokens = regimes.tokens_per_batch_unit(finding)
        _format_log_x_axis(upper, _all_axis_values(regimes), tokens)
        _mark_cost_panel(upper, regimes, finding)
        for panel in (upper, *lower):
            panel.set_xlabel("")
        lower[-1].set_xlabel(
            "tokens in a step of all clients"
            if tokens
            else escape_for_matplotlib(axis_display_name(regimes.block.axis))
        )
        if number > 1:
            upper.set_title(escape_for_matplotlib(label))
    for panel in panels[:, 1:].flat:
        panel.set_ylabel("")
    _share_y_limits(list(panels[0]))
    if regimes.block.cost_column == "rounds" and regimes.block.target is not None:
        _bits(panels[0, -1], regimes)
    add_shared_legend(out, _CAPTION)
    return out


def _mark_cost_panel(panel: Axes, regimes: RegimesResult, found: Finding) -> None:
    """Add what the chart of the costs does not have: regimes, critical sizes and the noise scale."""
    if not found.best:
        panel.text(0.5, 0.5, "target not reached", ha="center", va="center", transform=panel.transAxes)
    if not found.best or regimes.block.target is None:
        return
    if found.fit is not None and found.fit.follows:
        _shade_regimes(
            panel, found.fit, _all_axis_values(regimes), bool(regimes.tokens_per_batch_unit(found))
        )
        _draw_theoretical_sizes(panel, found, _all_axis_values(regimes))
    if len(found.noise):
        _draw_noise_scale(panel, regimes, found)


def _all_axis_values(regimes: RegimesResult) -> tuple[float, ...]:
    return tuple(sorted({*regimes.block.values, *regimes.block.predict}))


def _draw_noise_scale(panel: Axes, regimes: RegimesResult, found: Finding) -> None:
    """A dotted line at the median noise scale, on an axis of batch sizes."""
    median = float(np.median(found.noise)) / found.cohort  # the axis has one client's batch
    if regimes.block.axis == "batch_size" and regimes.block.values[0] < median < regimes.block.values[-1]:
        colour = learning_curves.COLOURS[_NOISE]
        panel.axvline(median, linestyle=":", color=colour, linewidth=1.8, label="gradient noise scale")


def _shade_regimes(
    panel: Axes, fit: critical_size_fits.CriticalSizeFit, values: tuple[float, ...], in_tokens: bool
) -> None:
    """Regimes as bands, and critical sizes with their intervals."""
    low, high = _padded_axis_limits(values)
    once = len(fit.critical) == 1 or not fit.apart
    edges = [
        low,
        *(min(max(size, low), high) for size in critical_size_fits.regime_boundaries(fit, low, high)),
        high,
    ]
    for i, (a, b) in enumerate(itertools.pairwise(edges)):
        panel.axvspan(a, b, color=_SHADES[i], linewidth=0, zorder=0)
        if math.log(b / a) > 0.13 * math.log(high / low):
            place: dict[str, Any] = {"ha": "center", "va": "top", "fontsize": "small", "color": "0.35"}
            panel.text(math.sqrt(a * b), 0.98, _REGIMES[i], transform=panel.get_xaxis_transform(), **place)
    symbols = ["m*"] if len(fit.critical) == 1 else ["m1*, m2*"] if once else ["m1*", "m2*"]
    for i, (size, symbol) in enumerate(zip(fit.critical, symbols, strict=False)):
        bounds = [fit.intervals[i]] if not (once and len(fit.critical) == 2) else list(fit.intervals)
        ends = min(b[0] for b in bounds) / fit.unit, max(b[1] for b in bounds) / fit.unit
        text = f"{_symbol_to_latex(symbol)} = {format_size(size if in_tokens else size / fit.unit)}"
        _draw_critical_size(panel, size / fit.unit, ends, text, _HEIGHT + _ROW * i, (low, high))


def _draw_theoretical_sizes(panel: Axes, found: Finding, values: tuple[float, ...]) -> None:
    """The critical sizes of theory as hollow marks."""
    if found.theory is None or not found.theory.exact or found.fit is None:
        return
    sizes, (low, high) = found.theory.critical(found.simulation.local.optimizer), _padded_axis_limits(values)
    rows = range(len(sizes)) if found.fit.apart else [0] * len(sizes)
    look: dict[str, Any] = {
        "color": learning_curves.COLOURS[_THEORY],
        "markersize": 8,
        "fillstyle": "none",
        "mew": 1.6,
    }
    for row, size in zip(rows, sizes, strict=True):
        if low <= size <= high:
            panel.plot(
                [size], [_HEIGHT + _ROW * row], "D", transform=panel.get_xaxis_transform(), zorder=7, **look
            )


def _draw_critical_size(
    panel: Axes,
    size: float,
    ends: tuple[float, float],
    text: str,
    height: float,
    limits: tuple[float, float],
) -> None:
    """A critical size as a diamond on a bar for its interval."""
    low, high = (min(max(v, limits[0]), limits[1]) for v in ends)
    across = panel.get_xaxis_transform()
    panel.plot([low, high], [height] * 2, color="0.25", linewidth=2.2, transform=across, zorder=5)
    if limits[0] <= size <= limits[1]:
        panel.plot([size], [height], "D", color="0.25", markersize=5.5, transform=across, zorder=6)
    inside = size if size < limits[1] else limits[1]
    left = inside > math.sqrt(limits[0] * limits[1])
    shift, align = (-6, "right") if left else (6, "left")
    at = (low if left else high, height)
    look: dict[str, Any] = {"fontsize": "small", "zorder": 8, "ha": align, "va": "center"}
    box = {"facecolor": "white", "edgecolor": "none", "alpha": 0.6, "pad": 1.0}
    panel.annotate(text, at, (shift, 0), xycoords=across, textcoords="offset points", bbox=box, **look)


def _symbol_to_latex(symbol: str) -> str:
    return {"m*": "$m^*$", "m1*": "$m_1^*$", "m2*": "$m_2^*$"}.get(symbol, "$m_1^* = m_2^*$")


def _format_log_x_axis(panel: Axes, values: tuple[float, ...], tokens: int | None) -> None:
    """A logarithmic axis with the values, or so many tokens for each, as ticks; at most nine or so."""
    panel.set_xscale("log")
    panel.set_xlim(*_padded_axis_limits(values))
    shown = values[:: 1 + len(values) // 9]
    panel.set_xticks(shown, [f"{v * tokens:,.0f}" if tokens else f"{v:g}" for v in shown])
    panel.set_xticks([], minor=True)


def _padded_axis_limits(values: tuple[float, ...]) -> tuple[float, float]:
    edge = (values[-1] / values[0]) ** 0.04
    return values[0] / edge, values[-1] * edge


def _bits(panel: Axes, regimes: RegimesResult) -> None:
    """An axis on the right for the uplink, if all variants send the same in a round."""
    from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

    rows = table(regimes).dropna(subset="rounds")
    per_round = (rows["bits_up"] / rows["rounds"]).to_numpy()
    if not len(per_round) or np.ptp(per_round) > 0.01 * per_round.mean():
        return
    divisor, unit = scale("bits_up", float(rows["bits_up"].max()))
    factor = float(per_round.mean()) / divisor
    times, by = (lambda rounds: np.multiply(rounds, factor)), (lambda bits: np.divide(bits, factor))
    right = panel.secondary_yaxis("right", functions=(times, by))
    right.set_ylabel(axis_label("bits_up", unit))
    right.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    right.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    right.yaxis.set_minor_locator(NullLocator())


def _share_y_limits(panels: list[Axes]) -> None:
    """The same vertical range for all variants, with room for marks and names."""
    low = min(panel.dataLim.y0 if panel.lines else math.inf for panel in panels)
    limits = [panel.get_ylim() for panel in panels if panel.lines]
    if not limits or not math.isfinite(low):
        return
    bottom, top = min(a for a, _ in limits), max(b for _, b in limits)
    if panels[0].get_yscale() != "log":
        for panel in panels:
            panel.set_ylim(bottom, top)
        return
    span = top / bottom
    for panel in panels:
        panel.set_ylim(bottom / span**0.18, top * span**0.12)
