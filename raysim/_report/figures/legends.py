"""Legends below a figure that fit its width, and leave the panels their height."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from matplotlib.figure import Figure
    from matplotlib.legend import Legend

_COLUMNS = 6  # at most
_HANDLE = 3.2  # length of a line in font sizes: dashes show on both sides of its marker
_FEWEST_LETTERS = 8  # in a line of a label
_FORMULA = re.compile(r"(?<!\\)\$")  # it must stay on one line


def add_legend(figure: Figure, handles: Sequence[Any], labels: Sequence[str], note: str = "") -> None:
    """Add a legend with as many columns as fit, and make the figure taller by it. Long labels get several lines.

    Args:
        figure: with a constrained layout.
        handles: what is drawn.
        labels: the name of each, escaped by ``learning_curves.escape_for_matplotlib``.
        note: stands above the entries.
    """
    if not labels:
        return
    fits = lambda columns: _measure_legend_width(figure, handles, labels, columns, note) <= figure.bbox.width
    if note and not fits(1):
        note = note.replace("; ", "\n")
    whole, letters = labels, max(map(len, labels))
    while letters > _FEWEST_LETTERS and not fits(1):
        letters = int(0.85 * letters)
        labels = [label if _FORMULA.search(label) else textwrap.fill(label, letters) for label in whole]
    columns = 1
    while columns < min(len(labels), _COLUMNS) and fits(columns + 1):
        columns += 1
    legend = _create_legend(figure, handles, labels, columns, note)
    figure.set_figheight(figure.get_figheight() + legend.get_window_extent().height / figure.dpi)


def remove_legend(figure: Figure, legend: Legend) -> tuple[list[Any], list[str], str]:
    """Remove a legend with the height that it takes, and return the arguments of ``add_legend`` for it."""
    figure.set_figheight(figure.get_figheight() - legend.get_window_extent().height / figure.dpi)
    legend.remove()
    labels = [text.get_text().replace("\n", " ") for text in legend.get_texts()]
    note = legend.get_title().get_text().replace("\n", "; ")
    return [handle for handle in legend.legend_handles if handle], labels, note


def _measure_legend_width(
    figure: Figure, handles: Sequence[Any], labels: Sequence[str], columns: int, note: str
) -> float:
    legend = _create_legend(figure, handles, labels, columns, note)
    width = legend.get_window_extent().width
    legend.remove()
    return width


def _create_legend(
    figure: Figure, handles: Sequence[Any], labels: Sequence[str], columns: int, note: str
) -> Legend:
    return figure.legend(
        handles, labels, loc="outside lower center", ncols=columns, frameon=False, title=note or None,
        title_fontsize="small", handlelength=_HANDLE, handletextpad=0.5, columnspacing=1.2,
    )  # fmt: skip
