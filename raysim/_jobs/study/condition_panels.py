"""Figures with a panel for each condition of a study."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from raysim._core.plugin import ConfigError
from raysim._jobs.study.conditions import Grid
from raysim._report import learning_curves
from raysim._report.figures.legends import add_legend

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from raysim._report.notebook_figure import Figure

MOST = 200  # panels in a figure
WIDEST = 4  # panels in a row
Drawing = Callable[["Axes", str], object]
"""Draws into the panel of a condition."""


def count_panels_per_row(grid: Grid) -> int:
    """Return the panels in a row: the levels of the last of several axes, if they fit."""
    sizes = [len(levels) for levels in grid.axes.values() if len(levels) > 1]
    if len(sizes) > 1 and sizes[-1] <= WIDEST:
        return sizes[-1]
    return min(WIDEST, math.ceil(math.sqrt(len(grid.conditions))))


def draw_panel_grid(
    grid: Grid, drawings: Sequence[Drawing], title: str | None = None, note: str = ""
) -> Figure:
    """Draw a block of panels for each drawing, one below the other, with one legend and a note above that.

    Raises:
        ConfigError: the panels are too many.
    """
    from raysim._report.notebook_figure import Figure

    if (number := len(grid.conditions) * len(drawings)) > MOST:
        raise ConfigError(
            f"The figure would have {number:,} panels; at most {MOST} are drawn. Use against: condition."
        )
    columns = count_panels_per_row(grid)
    rows = math.ceil(len(grid.conditions) / columns)
    size = (6.0, 4.0) if columns == 1 else (3.4, 2.9)
    figure = Figure(figsize=(size[0] * columns, size[1] * rows * len(drawings)), layout="constrained")
    places = figure.add_gridspec(rows * len(drawings), columns)
    lines = {}
    for block, draw in enumerate(drawings):
        panels = [figure.add_subplot(places[block * rows * columns + i]) for i in range(len(grid.conditions))]
        for panel, (condition, levels) in zip(panels, grid.panel_titles().items(), strict=True):
            draw(panel, condition)
            if condition:
                panel.set_title("", loc="right")  # there is no room for both
                line = ", ".join(levels)
                parts = [line] if len(line) <= 24 else levels
                panel.set_title(
                    "\n".join(map(learning_curves.escape_label_keeping_math, parts)), fontsize="medium"
                )
            handles, labels = panel.get_legend_handles_labels()
            lines |= dict(zip(labels, handles, strict=True))
        _hide_repeated_labels(panels, columns)
    if title:
        figure.suptitle(learning_curves.escape_label_keeping_math(str(title)), fontsize="large")
    add_legend(figure, list(lines.values()), list(lines), note)
    return figure


def _hide_repeated_labels(panels: list[Axes], columns: int) -> None:
    """Hide the axis labels that the neighbouring panel has too, with the same unit."""
    for i, (left, panel) in enumerate(itertools.pairwise(panels), 1):
        panel.yaxis.label.set_visible(i % columns == 0 or left.get_ylabel() != panel.get_ylabel())
    for panel, below in zip(panels, panels[columns:], strict=False):
        panel.xaxis.label.set_visible(below.get_xlabel() != panel.get_xlabel())
