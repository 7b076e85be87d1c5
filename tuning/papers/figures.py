"""A paper's figure: several panels, each with its own methods."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import pandas as pd

from raysim._jobs.study import curves_and_heat_maps
from raysim._report import learning_curves
from raysim._report.plot_options import View
from raysim._report.run_tables import has_diverged

from .claims import Runs

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from raysim._report.notebook_figure import Figure

Drawing = tuple[str, str, Sequence[str] | Mapping[str, str], View]
"""A panel: its vertical and horizontal column, the runs' labels or these by their names in the legend, and its view."""


def panels(seeds: list[Runs], drawings: Sequence[Drawing]) -> Figure:
    """Draw up to three panels in a row, or more in two columns.

    A line is the mean over seeds, and its name has the values that tuning chose. If only some seeds diverged, the line
    shows the others, and its name says so. Panels with the same lines share a legend.

    Args:
        seeds: runs of each seed.
        drawings: the panels.
    """
    from raysim._report.notebook_figure import Figure

    columns = len(drawings) if len(drawings) < 4 else 2
    rows = math.ceil(len(drawings) / columns)
    figure = Figure(figsize=(min(5.4 * columns, 12.6), 4.3 * rows), layout="constrained")
    for i, (metric, against, labels, view) in enumerate(drawings):
        panel = figure.add_subplot(rows, columns, i + 1)
        named = labels if isinstance(labels, Mapping) else {label: label for label in labels}
        runs = dict(_runs_to_plot(name, [each[label] for each in seeds]) for name, label in named.items())
        looks = [
            learning_curves.variant_style(k)
            | {"label": _label_with_values(name, tables[0].attrs.get("chosen_text", ""))}
            for k, (name, tables) in enumerate(runs.items())
        ]
        curves_and_heat_maps.draw_curves(panel, runs, (metric, against), looks, view)
        panel.set_title(view.title or "", loc="left", fontsize="medium")
    _add_legends(figure.axes)
    return figure


def _add_legends(panels: Sequence[Axes]) -> None:
    """Add each legend once, below the last panel that has its lines. It names the panels if their titles differ."""
    sharing: dict[tuple[str, ...], list[Axes]] = {}
    for panel in panels:
        sharing.setdefault(tuple(panel.get_legend_handles_labels()[1]), []).append(panel)
    for alike in sharing.values():
        titles = [title for title in dict.fromkeys(panel.get_title("left") for panel in alike) if title]
        alike[-1].legend(
            loc="upper left", bbox_to_anchor=(0, -0.17), frameon=False, fontsize="small", alignment="left",
            title="; ".join(titles) if len(titles) > 1 else None, title_fontsize="small",
        )  # fmt: skip


def _runs_to_plot(name: str, tables: list[pd.DataFrame]) -> tuple[str, list[pd.DataFrame]]:
    """Return a line's name and runs. In a mean, one diverged seed would hide all others."""
    finite = [table for table in tables if not has_diverged(table)]
    if len(finite) in (0, len(tables)):
        return name, tables
    return f"{name} ({len(tables) - len(finite)} of {len(tables)} diverged)", finite


def _label_with_values(name: str, values: str) -> str:
    return learning_curves.escape_for_matplotlib(f"{name}: {values}" if values else name)
