"""The figures of a study that has run."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import format_field_value
from raysim._jobs.study import curves_and_heat_maps
from raysim._jobs.study.condition_panels import draw_panel_grid
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.table_cells import ColumnCells
from raysim._jobs.study.variants import HEAT_MAP
from raysim._report import learning_curves
from raysim._report.column_formatting import axis_label
from raysim._report.plot_options import Options, View

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from raysim._report.notebook_figure import Figure


def draw_panels(study: StudyTables, pairs: Sequence[tuple[str, str]], options: Options) -> Figure:
    """Draw curves or heat maps, given the vertical and horizontal column of each.

    Raises:
        ConfigError: no run has such a column, or an option does not fit.
    """
    if study.grid is None or all(against != HEAT_MAP for _, against in pairs):
        return curves_and_heat_maps.draw_variant_curves(
            study.curves, pairs, study.order, study.target, study.grid, **options
        )
    view = View.of(options)
    if view != View(title=view.title) or any(against != HEAT_MAP for _, against in pairs):
        raise ConfigError(
            "These conditions are drawn as heat maps, which take a title but no scales, limits, labels or curves. "
            "For curves, give every panel an axis, such as --against round."
        )
    figure = curves_and_heat_maps.heat_maps(
        study.runs, study.grid, [metric for metric, _ in pairs], study.last
    )
    if view.title:
        figure.suptitle(learning_curves.escape_label_keeping_math(str(view.title)), fontsize="large")
    return figure


def draw_derived_variants(study: StudyTables) -> dict[str, Figure]:
    """Return the figures "ablations" and "sensitivity", as far as the study has them."""
    figures = {}
    if ablations := study.ablations:
        figures["ablations"] = draw_panels(ablations, study.curve_axis_pairs()[:1], {})
    if varied := study.sensitivity:
        cells = varied.column_cells(study.main_column())
        fields = dict.fromkeys(each.field for each in varied.derived)
        drawings = [functools.partial(_draw_sensitivity, varied, cells, path) for path in fields]
        figures["sensitivity"] = draw_panel_grid(
            varied.layout, drawings, note=curves_and_heat_maps.band_caption(varied.runs)
        )
    return figures


def _draw_sensitivity(study: StudyTables, cells: ColumnCells, path: str, panel: Axes, condition: str) -> None:
    """Draw the result against a field's values. A star is the variant that they start from."""
    label_of = functools.partial(study.layout.label, condition=condition)
    start = label_of(study.baseline)
    values = {label_of(each.name): each.value for each in study.derived if each.field == path}
    if path in study.cell(start).values:
        values[start] = study.cell(start).values[path]
    places = _set_x_axis_positions(panel, values)
    labels = sorted((label for label in places if label in study.runs), key=places.__getitem__)
    divisor, unit = cells.divisor_and_unit
    x_n = np.array([places[label] for label in labels])
    mean_n, low_n, high_n = (
        np.array([how(cells.values(label)) for label in labels]) / divisor
        for how in (np.mean, np.min, np.max)
    )
    look = learning_curves.variant_style(study.order.index(study.baseline))
    panel.plot(x_n, mean_n, label=learning_curves.escape_label_keeping_math(study.baseline), **look)
    panel.fill_between(x_n, low_n, high_n, color=look["color"], alpha=0.15, linewidth=0)
    if start in labels:
        panel.plot(places[start], cells.means[start] / divisor, "k*", markersize=7, label="its own value")
    if len(lost := x_n[~np.isfinite(mean_n)]):
        edge = np.full(len(lost), 0.05 if cells.tests.mode == "max" else 0.95)
        why = "not reached" if cells.target else "diverged"
        panel.plot(lost, edge, "kx", transform=panel.get_xaxis_transform(), label=why)
    panel.set(
        xlabel=learning_curves.escape_for_matplotlib(path),
        ylabel=learning_curves.escape_for_matplotlib(axis_label(cells.tests.column, unit)),
    )
    learning_curves.quieten(panel)


def _set_x_axis_positions(panel: Axes, values: dict[str, Any]) -> dict[str, float]:
    """Give the horizontal axis a scale for these values, and return their places on it."""
    if not all(type(value) in (int, float) for value in values.values()):
        texts = list(dict.fromkeys(map(format_field_value, values.values())))
        panel.set_xticks(
            range(len(texts)), [learning_curves.escape_for_matplotlib(text, 16) for text in texts]
        )
        return {label: texts.index(format_field_value(value)) for label, value in values.items()}
    numbers = np.array(list(values.values()), np.float64)
    if numbers.min() >= 0 and numbers.max() >= 20 * numbers[numbers > 0].min(initial=np.inf):
        learning_curves.set_log_scale_with_zero(panel, numbers, "x")
    return values
