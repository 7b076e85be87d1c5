"""Curves, tables and heat maps of a study."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd
from typing_extensions import Unpack

from raysim import spec
from raysim.core.plugin import ConfigError
from raysim.report import plots
from raysim.report.bandwidth import BANDWIDTH, draw_times
from raysim.report.columns import KNOWN, descriptions_of
from raysim.report.figures.good_range import ON_AN_AXIS, GoodRange, ink_on
from raysim.report.headline import headlines
from raysim.report.paired import equal
from raysim.report.plots import literal
from raysim.report.tables import Runs, has_diverged, require_column, summarise_runs
from raysim.report.units import Mode, axis_label, direction, duration, scale, with_unit
from raysim.report.view import Options, View
from raysim.report.written_table import WrittenTable
from raysim.simulation import Simulation
from raysim.spec.registry import suggestion
from raysim.stopping import why_over

if TYPE_CHECKING:
    from raysim.report.notebook_figure import Figure


def ending(table: pd.DataFrame, simulation: Simulation | None = None) -> str:
    """Describe how a run ended in one line, with its stop rule if the experiment is given."""
    last = table.iloc[-1]
    values = [f"{name.replace('_', ' ')} {with_unit(name, float(last[name]))}" for name in headlines([table])]
    outcome = "diverged" if has_diverged(table) else ", ".join(values) or "finished"
    rows: list[Any] = table.to_dict("records")
    why = why_over(simulation, rows) if simulation and not has_diverged(table) else ""
    return f"{outcome}, {duration(float(last['seconds']))}" + (f" ({why})" if why else "")


def _require_target(columns: list[str], target: Mapping[str, float] | None) -> None:
    if BANDWIDTH in columns and not target:
        raise ConfigError(
            "Against bandwidth, a study draws the time to its target. Give it one, such as study.target={loss: 2.0}."
        )


def require_possible(
    columns: list[str], experiments: Collection[Simulation], target: Mapping[str, float] | None
) -> None:
    """Refuse columns that no run can have, before any has begun. The user's own code may measure anything."""
    _require_target(columns, target)
    if any(
        list(spec.own_parts(each)) or each.evaluation.metrics or each.evaluation.test_sets
        for each in experiments
    ):
        return
    for column in columns:
        if column != BANDWIDTH and not descriptions_of(column):
            raise ConfigError(
                f"No run of the study has a column {column!r}. {suggestion(column, list(KNOWN))}"
            )


def figure(
    runs: Runs,
    pairs: Sequence[tuple[str, str]],
    variants: Sequence[str] = (),
    target: Mapping[str, float] | None = None,
    **options: Unpack[Options],
) -> Figure:
    """Draw a curve for each variant: the mean over seeds, with a band from the smallest to the largest value.

    The legend says so. A band is neither a standard deviation nor a confidence interval: it widens with more seeds.

    Args:
        runs: metrics by variant.
        pairs: vertical and horizontal column of each panel; against "bandwidth", it shows the time to the target.
        variants: all of the study's, if some have no runs; a variant's place decides its colour.
        target: the study's.
        options: scales, limits and labels (see ``View``).

    Returns:
        A figure without a window.

    Raises:
        ConfigError: no run has such a column, or an option does not fit.
    """
    curves = [pair for pair in pairs if pair[1] != BANDWIDTH]
    _require_target([against for _, against in pairs], target)
    for column in {c for pair in curves for c in pair}:
        require_column(runs, column)
    view = View.of(options)
    view.require_fit(curves)
    if not curves and view != View(title=view.title, labels=view.labels):
        raise ConfigError(
            "A panel against bandwidth takes a title and labels, but no scales, limits or axis labels."
        )
    names, order = view.names(list(runs)), list(dict.fromkeys([*variants, *runs]))
    looks = [plots.line_style(order.index(v)) | {"label": name} for name, v in zip(names, runs, strict=True)]
    from raysim.report.notebook_figure import Figure  # imported late, because it takes half a second

    out = Figure(figsize=(1.2 + 4.6 * len(pairs), 3.7), layout="constrained")
    panels = list(out.subplots(1, len(pairs), squeeze=False)[0])
    for panel, (metric, against) in zip(panels, pairs, strict=True):
        if target and against == BANDWIDTH:
            draw_times(panel, runs, target, looks)
            continue
        draw_curves(panel, runs, (metric, against), looks, view)
    # Use the legend of the panel with the most lines.
    panels.sort(key=lambda panel: -len(panel.get_legend_handles_labels()[0]))
    plots.add_titles(out, panels, names, view.title, _band_caption(runs))
    return out


def draw_curves(
    panel: Any, runs: Runs, pair: tuple[str, str], looks: Sequence[dict[str, Any]], view: View
) -> None:
    """Draw each variant's mean and band into a panel, whose vertical and horizontal column are ``pair``."""
    metric, against = pair
    means = {variant: over_seeds(tables, "mean") for variant, tables in runs.items()}
    for look, (variant, tables) in zip(looks, runs.items(), strict=True):
        plots.draw_line(panel, means[variant], against, metric, means, look)
        if len(tables) > 1:
            _band(panel, tables, metric, against, means, look["color"])
    plots.finish_panel(panel, means, against, [metric], view)


def _band_caption(runs: Runs) -> str:
    """Return a caption that explains the figure's lines and bands; "" if there is no band."""
    fewest, most = (pick(map(len, runs.values())) for pick in (min, max))
    seeds = most if fewest == most else f"{fewest} to {most}"
    return f"line: mean of {seeds} seeds; band: minimum to maximum" if most > 1 else ""


def curve_data(runs: Runs, columns: Sequence[str]) -> pd.DataFrame:
    """Return the figure's data: a row for each line and evaluated round, with mean, min and max over seeds.

    Args:
        runs: metrics by variant.
        columns: metric columns, with the one on the vertical axis last.
    """
    parts = []
    for variant, tables in runs.items():
        part = over_seeds(tables, "mean").reindex(columns=list(dict.fromkeys(columns)))
        part.insert(0, "run", variant)
        if len(tables) > 1:
            spread = {how: over_seeds(tables, how)[columns[-1]] for how in ("min", "max")}
            part = part.assign(**{f"{columns[-1]}_{how}": values for how, values in spread.items()})
            part["seeds"] = len(tables)
        parts.append(part)
    return pd.concat(parts, ignore_index=True)


def _band(panel: Any, tables: list[pd.DataFrame], y: str, x: str, means: Any, colour: str) -> None:
    """A band from the smallest to the largest value over seeds."""
    mean, low, high = (over_seeds(tables, how) for how in ("mean", "min", "max"))
    if y in mean and x in mean:
        per_x, per_y = plots.unit_of(means, x)[0], plots.unit_of(means, y)[0]
        xs, lows, highs = (np.asarray(v, float) for v in (mean[x], low[y], high[y]))
        finite = np.isfinite(lows) & np.isfinite(highs)
        if len(np.unique(xs[finite])) > 1:  # a single point has no width, nor has a rule that sends no bits
            xs, lows, highs = xs[finite] / per_x, lows[finite] / per_y, highs[finite] / per_y
            panel.fill_between(xs, lows, highs, color=colour, alpha=0.15, linewidth=0)


def over_seeds(tables: list[pd.DataFrame], how: str) -> pd.DataFrame:
    """Return the mean, min or max over seeds for each evaluation that all runs have.

    If a stop rule ended a run between two evaluations, its extra final evaluation is left out.
    """
    rows = min(len(table) for table in tables)
    shared = [c for c in tables[0].columns if all(c in table for table in tables)]
    stack = np.stack([table[shared].iloc[:rows].to_numpy(np.float64) for table in tables])
    round = stack[:, :, shared.index("round")]
    apart = (round != round[0]).any(0)
    if "loss" in shared:
        apart &= np.isfinite(stack[:, :, shared.index("loss")]).all(0)
    stack = stack[:, : int(apart.argmax()) if apart.any() else rows]
    return pd.DataFrame(getattr(np, how)(stack, axis=0), columns=shared)


@dataclass(frozen=True)
class Grid:
    """Variants under conditions.

    Args:
        conditions: names of the rows.
        variants: names of the columns.
        fields: the paths that each condition sets, which tuning keeps; None for those in which conditions differ.
    """

    conditions: tuple[str, ...]
    variants: tuple[str, ...]
    fields: Mapping[str, Collection[str]] | None = field(default=None, compare=False, repr=False)

    def cells(self) -> Iterator[tuple[str, str, str]]:
        """Return (label of the run, condition, variant), row by row."""
        return ((f"{v}, {c}", c, v) for c in self.conditions for v in self.variants)


def final(
    runs: Runs, grid: Grid, metric: str, last: int = 1
) -> tuple[pd.DataFrame, pd.DataFrame, pd.DataFrame]:
    """Return mean, sample standard deviation and number of diverged runs over seeds: conditions by variants.

    Args:
        runs: metrics by label.
        grid: conditions and variants.
        metric: column of the metrics; runs that diverged have no final value.
        last: the number of last evaluations whose mean is a final value.

    Raises:
        ConfigError: no run has such a column.
    """
    table = summarise_runs(runs, [metric], last=last).loc[[name for name, _, _ in grid.cells()]]
    shape = (len(grid.conditions), len(grid.variants))
    table = table.reindex(columns=[metric, f"{metric}_sd", "diverged"])  # wall time has no deviation
    parts = (table[name].to_numpy().reshape(shape) for name in table)
    mean, sd, diverged = (pd.DataFrame(p, grid.conditions, grid.variants) for p in parts)
    return mean, sd, diverged


def tables(
    runs: Runs,
    grid: Grid,
    metrics: Sequence[str],
    title: str,
    mode_of: Callable[[str, str], Mode | None] = lambda metric, _: direction(metric),
    last: int = 1,
) -> list[WrittenTable]:
    """Return a two-way table for each metric, with the best mean of a row in bold.

    Args:
        runs: metrics by label.
        grid: conditions and variants.
        metrics: columns of the metrics.
        title: title of each table.
        mode_of: returns a metric's direction under a condition; None if no value is the best there.
        last: see ``final``.
    """
    return [
        _table(runs, grid, name, title, functools.partial(mode_of, name), last)
        for name in dict.fromkeys(metrics)
    ]


def _table(
    runs: Runs, grid: Grid, metric: str, title: str, mode_in: Callable[[str], Mode | None], last: int
) -> WrittenTable:
    (mean, sd, diverged), seeds = (
        final(runs, grid, metric, last),
        max(len(tables) for tables in runs.values()),
    )
    (divisor, unit), spread = _scale(mean, metric), f"mean ± standard deviation of {seeds} seeds"
    title = f"{title}: final {axis_label(metric, unit)}, {spread if seeds > 1 else 'one seed'}"
    decimals, rows, bold = _decimals(mean / divisor, metric), [], set()
    for i, condition in enumerate(grid.conditions):
        means, sds = mean.iloc[i] / divisor, sd.iloc[i] / divisor
        texts = [_text(m, s, decimals) for m, s in zip(means, sds, strict=True)]
        lost = diverged.iloc[i]
        texts = [
            f"{n} of {seeds} diverged" if 0 < n < seeds else "diverged" if n else t
            for t, n in zip(texts, lost, strict=True)
        ]
        rows.append((condition, *texts))
        best = {"max": means.max(), "min": means.min(), None: None}[mode_in(condition)]
        bold |= {(i, j) for j, m in enumerate(means, 1) if best is not None and equal(m, best)}
    return WrittenTable(title, ("condition", *grid.variants), tuple(rows), frozenset(bold))


def heat_maps(runs: Runs, grid: Grid, metrics: Sequence[str], last: int = 1) -> Figure:
    """Draw a heat map of means for each metric; grey cells diverged.

    Bright cells are better, or larger if the direction of the metric is unknown. The colours leave out values that
    are far worse than the rest.

    Args:
        runs: metrics by label.
        grid: conditions and variants.
        metrics: columns of the metrics, with a panel for each.
        last: see ``final``.

    Returns:
        A figure without a window.
    """
    metrics = list(dict.fromkeys(metrics))
    names = 0.075 * max(len(c) for c in grid.conditions), 0.075 * max(len(v) for v in grid.variants)
    width, height = 1.2 + names[0] + 0.62 * len(grid.variants), 0.6 + names[1] + 0.3 * len(grid.conditions)
    from raysim.report.notebook_figure import Figure  # imported late, because it takes half a second

    out = Figure(figsize=(width * len(metrics), height), layout="constrained")
    for panel, metric in zip(out.subplots(1, len(metrics), squeeze=False)[0], metrics, strict=True):
        mean = final(runs, grid, metric, last)[0]
        divisor, unit = _scale(mean, metric)
        shown = GoodRange.of(mean / divisor, direction(metric))
        image = _draw_cells(panel, mean / divisor, shown)
        shown.add_colour_bar(image, panel, literal(f"final {axis_label(metric, unit)}"), shrink=0.8)
    return out


def _draw_cells(panel: Any, mean: pd.DataFrame, shown: GoodRange) -> Any:
    values = np.ma.masked_invalid(mean.to_numpy(np.float64))
    panel.set_facecolor("0.85")
    image = panel.imshow(values, aspect="auto", **shown.colours())
    panel.set_xticks(
        range(mean.shape[1]), map(literal, mean.columns), rotation=40, ha="right", rotation_mode="anchor"
    )
    panel.set_yticks(range(mean.shape[0]), map(literal, mean.index))
    panel.tick_params(length=0)
    for (i, j), value in np.ndenumerate(values.filled(math.nan)):
        text = shown.cell_text(value) if math.isfinite(value) else "diverged"
        look = {"color": ink_on(image, value), "size": 8 if math.isfinite(value) else 6}
        panel.text(j, i, text, ha="center", va="center", **look)
    return image


def _scale(mean: pd.DataFrame, metric: str) -> tuple[float, str]:
    return scale(metric, _largest(mean))


def _decimals(mean: pd.DataFrame, metric: str) -> int:
    """The decimals that show three digits of the largest value, unless that is far worse than the rest."""
    largest = GoodRange.of(mean, direction(metric), ON_AN_AXIS).largest
    if _scale(mean, metric)[1] == "%":  # shares cannot explode
        largest = _largest(mean)
    return min(6, max(0, 2 - math.floor(math.log10(largest)))) if largest else 0


def _text(mean: float, sd: float, decimals: int) -> str:
    style = f".{decimals}f" if abs(mean) < 1e7 else ".2e"
    spread = f" ± {sd:{style}}" if math.isfinite(sd) else ""
    return f"{mean:{style}}{spread}" if math.isfinite(mean) else "–"


def _largest(mean: pd.DataFrame) -> float:
    values = np.abs(mean.to_numpy(np.float64))
    return float(values[np.isfinite(values)].max(initial=0.0))
