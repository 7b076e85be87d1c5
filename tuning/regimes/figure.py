"""The figure of a scaling probe: cost of the target and best learning rate by value, with shaded regimes."""

from __future__ import annotations

import itertools
import math
import textwrap
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._experiment.config.list_fields import format_field_value
from raysim._report import learning_curves
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, Style, scale_and_round_values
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
_MEASURED, _THEORY, _NOISE, _PREDICTED = (
    learning_curves.COLOURS[0],
    learning_curves.COLOURS[2],
    learning_curves.COLOURS[4],
    "0.1",
)


def figure(regimes: RegimesResult) -> Figure:
    """Draw a column for each variant: the cost of the target with its fit, and below it each best setting.

    Args:
        regimes: results of a search.

    Returns:
        A figure without a window.
    """
    from raysim._report.notebook_figure import Figure  # imported late, because it takes half a second

    number = len(regimes.findings)
    fields = field_labels(
        dict.fromkeys(path for finding in regimes.findings.values() for path in finding.spaces)
    )
    rows = 1 if regimes.on_grid else len(fields)
    out = Figure(figsize=(1.0 + 5.0 * number, 4.6 + 1.6 * rows), layout="constrained")
    panels = out.subplots(1 + rows, number, squeeze=False, sharex="col", height_ratios=(2.4, *[1] * rows))
    for (label, finding), (upper, *lower) in zip(regimes.findings.items(), panels.T, strict=True):
        _draw_cost_panel(upper, regimes, finding)
        for panel, path in zip(lower, finding.spaces if regimes.on_grid else fields, strict=True):
            _draw_hyperparameter_panel(
                panel, regimes, finding, path, "learning rate" if regimes.on_grid else fields[path]
            )
        tokens = regimes.tokens_per_batch_unit(finding)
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
    handles = {h.get_label(): h for panel in panels.flat for h in panel.get_legend_handles_labels()[0]}
    out.legend(
        handles=list(handles.values()),
        loc="outside lower center",
        ncols=2 if number == 1 else 4,
        frameon=False,
    )
    return out


def _draw_cost_panel(panel: Axes, regimes: RegimesResult, found: Finding) -> None:
    """The cost of the target with fit, theory and noise scale."""
    block, values = regimes.block, sorted(found.best)
    _format_log_x_axis(panel, _all_axis_values(regimes), regimes.tokens_per_batch_unit(found))
    panel.set_ylabel(escape_for_matplotlib(cost_axis_title(block)))
    if not values:
        panel.text(0.5, 0.5, "target not reached", ha="center", va="center", transform=panel.transAxes)
        return
    cost = [regimes.cost(found, v) for v in values]
    mean = np.array([c.mean() for c in cost])
    reach = np.abs(np.array([[c.min(), c.max()] for c in cost]).T - mean)
    look: dict[str, Any] = {"color": _MEASURED, "zorder": 4}
    look["fmt"] = "o" if found.fit is not None and found.fit.follows else "o-"
    panel.errorbar(values, mean, reach, markersize=5.5, capsize=2.5, label="measured, range of seeds", **look)
    expected = _draw_expected_costs(panel, regimes, found)
    if block.target is None:
        return
    panel.set_yscale("log")
    _format_y_ticks(panel, np.append(mean, expected))
    grid = np.geomspace(block.values[0], block.values[-1], 200)
    if found.theory is not None and found.theory.exact:
        shape = found.theory.critical(found.simulation.local.optimizer)
        amplitude = math.exp(
            float(np.mean(np.log(mean / critical_size_fits.scaling(np.array(values), shape))))
        )
        curve = amplitude * critical_size_fits.scaling(grid, shape)
        panel.plot(grid, curve, "--", color=_THEORY, linewidth=1.9, label="theory (shape)", zorder=3)
    if found.fit is not None and found.fit.follows:
        look = {"color": _MEASURED, "linewidth": 1.6, "alpha": 0.75, "zorder": 3}
        panel.plot(grid, found.fit.curve(grid), label="fit", **look)
        _shade_regimes(
            panel, found.fit, _all_axis_values(regimes), bool(regimes.tokens_per_batch_unit(found))
        )
        _draw_theoretical_sizes(panel, found, _all_axis_values(regimes))
    if len(found.noise):
        _draw_noise_scale(panel, regimes, found)


def _all_axis_values(regimes: RegimesResult) -> tuple[float, ...]:
    return tuple(sorted({*regimes.block.values, *regimes.block.predict}))


def _draw_expected_costs(panel: Axes, regimes: RegimesResult, found: Finding) -> list[float]:
    """Draw what the predicted settings should give, and return the ends of its intervals."""
    shown, ends = TrialScorer(regimes.block).score_to_display_value, []
    for value in regimes.block.predict if found.laws and found.laws.hold else ():
        assert found.laws is not None
        middle, *interval = map(shown, found.laws.expected_score(value))
        if math.isfinite(middle):
            _draw_prediction(panel, value, middle, interval)
            ends += interval
    return ends


def _draw_prediction(panel: Axes, value: float, middle: float, interval: Sequence[float]) -> None:
    reach = [[max(0.0, middle - min(interval))], [max(0.0, max(interval) - middle)]]
    look: dict[str, Any] = {"color": _PREDICTED, "markersize": 11, "capsize": 2.5, "zorder": 6}
    panel.errorbar([value], [middle], reach, fmt="*", label="predicted, with interval", **look)


def _draw_noise_scale(panel: Axes, regimes: RegimesResult, found: Finding) -> None:
    """A dotted line at the median noise scale, on an axis of batch sizes."""
    median = float(np.median(found.noise)) / found.cohort  # the axis has one client's batch
    if regimes.block.axis == "batch_size" and regimes.block.values[0] < median < regimes.block.values[-1]:
        panel.axvline(
            median, linestyle=":", color=_NOISE, linewidth=1.8, label="gradient noise scale", zorder=2
        )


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
    look: dict[str, Any] = {"color": _THEORY, "markersize": 8, "fillstyle": "none", "markeredgewidth": 1.6}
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


def _draw_hyperparameter_panel(
    panel: Axes, regimes: RegimesResult, found: Finding, path: str, words: str
) -> None:
    """The best values of a field and those that are nearly as good, with their law, and 1 / L_m if theory has it."""
    block, values, space = regimes.block, sorted(found.best), found.spaces.get(path)
    _format_log_x_axis(panel, _all_axis_values(regimes), regimes.tokens_per_batch_unit(found))
    height = (lambda x: 1 - x) if is_searched_as_one_minus(space) else (lambda x: x)
    panel.set_ylabel(
        textwrap.fill(escape_for_matplotlib(f"1 - {words}" if is_searched_as_one_minus(space) else words), 15)
    )
    if space is None or not values:
        return
    tried = {value: found.chosen.tried.get(value, found.tried[value][:1]) for value in values}
    tolerance = near_best_tolerance(block, tried)
    near = [
        (value, trial.point[path]) for value in values for trial in trials_near_best(tried[value], tolerance)
    ]
    if not all(type(x) in (int, float) and height(x) > 0 for _, x in near):
        panel.plot(
            values,
            [escape_for_matplotlib(format_field_value(found.settings(v)[path])) for v in values],
            "o",
            color=_MEASURED,
        )
        return
    panel.set_yscale("log")
    heights = [height(x) for _, x in near]
    if len(near) > len(values):
        label = f"within {format_percent(tolerance)} of the best"
        panel.plot([v for v, _ in near], heights, "o", color="0.75", markersize=3, label=label)
    best = [height(found.settings(v)[path]) for v in values]
    panel.plot(values, best, "o" if found.laws else "o-", color=_MEASURED, markersize=4.5, linewidth=1.4)
    grid = np.geomspace(_all_axis_values(regimes)[0], _all_axis_values(regimes)[-1], 100)
    if found.laws and found.laws.hold and (law := (setting := found.laws.settings[path]).law):
        curve = [setting.factor(v) * law.at(v) for v in grid]
        panel.plot(grid, curve, color=_MEASURED, linewidth=1.6, alpha=0.75, label="fit")
        for value in block.predict:
            middle = height(found.laws.point(value)[path])
            ends = [middle, middle] if found.laws.keeps else [height(end) for end in setting.interval(value)]
            _draw_prediction(panel, value, middle, ends)
            heights += ends
    if found.theory is not None and found.theory.exact and path == "local.optimizer.lr":
        rates = [found.theory.lr(v) for v in grid]
        panel.plot(grid, rates, "--", color=_THEORY, linewidth=1.9, label="theory, $1/L_m$")
        heights += rates
    _format_y_ticks(panel, np.array(heights))


def _format_log_x_axis(panel: Axes, values: tuple[float, ...], tokens: int | None) -> None:
    """A logarithmic axis with the values, or so many tokens for each, as ticks; at most nine or so."""
    panel.set_xscale("log")
    panel.set_xlim(*_padded_axis_limits(values))
    shown = values[:: 1 + len(values) // 9]
    panel.set_xticks(shown, [f"{v * tokens:,.0f}" if tokens else f"{v:g}" for v in shown])
    panel.set_xticks([], minor=True)
    panel.grid(color="0.85", linewidth=0.7)
    panel.set_axisbelow(True)
    panel.spines[["top", "right"]].set_visible(False)


def _padded_axis_limits(values: tuple[float, ...]) -> tuple[float, float]:
    edge = (values[-1] / values[0]) ** 0.04
    return values[0] / edge, values[-1] * edge


def _format_y_ticks(panel: Axes, values: np.ndarray) -> None:
    """Plain numbers on the vertical axis."""
    decades = float(np.log10(values.max() / values.min())) if len(values) else 1.0
    learning_curves.make_logarithmic(panel, decades)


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


def chart_regimes(regimes: RegimesResult) -> tuple[ChartGroup, ...]:
    """Return the charts of each variant that has reached the target."""
    return tuple(
        ChartGroup("regimes", label, (_chart_costs(regimes, found), *_chart_settings(regimes, found)))
        for label, found in regimes.findings.items()
        if found.best
    )


def _series_with_error_bars(
    label: str, sizes: Sequence[float], rows: Sequence[Sequence[float]], style: Style
) -> Series:
    """Return points with bars. Each row begins with the point, and its bar spans the whole row."""
    return Series(
        label,
        xs=scale_and_round_values(sizes),
        ys=scale_and_round_values(row[0] for row in rows),
        low=scale_and_round_values(map(min, rows)),
        high=scale_and_round_values(map(max, rows)),
        style=style,
        colour=int(style == "chosen"),
    )


def _chart_costs(regimes: RegimesResult, found: Finding) -> Chart:
    block = regimes.block
    sizes = sorted(found.best)
    costs = [regimes.cost(found, size) for size in sizes]
    series = [_series_with_error_bars("measured", sizes, [(each.mean(), *each) for each in costs], "points")]
    if found.fit is not None and found.fit.follows:
        grid = np.geomspace(block.values[0], block.values[-1], _POINTS)
        series.append(
            Series("fit", scale_and_round_values(grid), scale_and_round_values(found.fit.curve(grid)))
        )
    if block.predict and found.laws and found.laws.hold:
        larger = sorted(block.predict)
        rows = [
            list(map(TrialScorer(block).score_to_display_value, found.laws.expected_score(size)))
            for size in larger
        ]
        series.append(_series_with_error_bars("predicted, with interval", larger, rows, "chosen"))
    y = Axis(cost_axis_title(block), is_log=block.target is not None)
    return Chart("", Axis(axis_display_name(block.axis), is_log=True), y, tuple(series))


def _chart_settings(regimes: RegimesResult, found: Finding) -> Iterator[Chart]:
    """Yield the best values of each numeric field, with their law and its predictions."""
    block = regimes.block
    sizes = sorted(found.best)
    larger = sorted(block.predict)
    laws = found.laws
    for path, words in field_labels(found.spaces).items():
        best = [found.settings(size)[path] for size in sizes]
        if not all(isinstance(value, (int, float)) for value in best):
            continue
        is_near_one = is_searched_as_one_minus(found.spaces[path])
        series = [
            Series("measured", scale_and_round_values(sizes), scale_and_round_values(best), style="points")
        ]
        if laws and laws.hold and (law := (setting := laws.settings[path]).law):
            grid = np.geomspace(min(sizes + larger), max(sizes + larger), _POINTS)
            curve = np.array([setting.factor(size) * law.at(size) for size in grid])
            series.append(
                Series(
                    "fit",
                    scale_and_round_values(grid),
                    scale_and_round_values(1 - curve if is_near_one else curve),
                )
            )
            rows = [
                (laws.point(size)[path], *(() if laws.keeps else setting.interval(size))) for size in larger
            ]
            if rows:
                series.append(_series_with_error_bars("predicted, with interval", larger, rows, "chosen"))
        y = Axis(f"best {words}", is_log=bool(min(best) > 0) and not is_near_one)
        yield Chart("", Axis(axis_display_name(block.axis), is_log=True), y, tuple(series))
