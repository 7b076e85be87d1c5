"""Fits a table into the width of a terminal, without breaking a word or a number."""

from __future__ import annotations

import re
from collections.abc import Sequence

from rich.cells import cell_len

_BORDER = 3  # characters between two columns
_NARROWEST = 12  # below which a column of words is not wrapped
_BREAK = re.compile(r"(?<!±) (?!±|%|[kMGT]?(?:B|bit)\b|(?:ms|s|min|h)\b)")
"""A space at which a line may end: not within ``0.15 ± 0.01``, nor before a unit."""


def wrap(text: str, width: int) -> str:
    """Return text in lines of at most this width, except for longer words."""
    lines: list[str] = []
    for paragraph in text.split("\n"):
        first, *others = _BREAK.split(paragraph)
        lines.append(first)
        for word in others:
            if cell_len(lines[-1]) + 1 + cell_len(word) > width:
                lines.append(word)
            else:
                lines[-1] += f" {word}"
    return "\n".join(lines)


def fit_columns(
    headings: Sequence[str], rows: Sequence[Sequence[str]], keys: int, width: int, are_numbers: bool
) -> list[dict[int, int]]:
    """Divide a table into pieces that stand below each other, and return the width of each column in each.

    Args:
        headings: of the columns.
        rows: the cells.
        keys: the number of first columns, which every piece repeats.
        width: of the terminal.
        are_numbers: the other cells are wrapped only if not even one column fits beside the keys.
    """
    columns = [[heading, *(row[j] for row in rows)] for j, heading in enumerate(headings)]
    widest = [_wrapped_text_width(texts, 10_000) for texts in columns]
    of_cells = [
        max(_wrapped_text_width(texts[:1], 0), _wrapped_text_width(texts[1:], 10_000)) for texts in columns
    ]
    least = [
        max(_wrapped_text_width(texts, 0), min(_NARROWEST, of_cells[j])) for j, texts in enumerate(columns)
    ]
    needed = [min(each, max(least[j], width // 3)) if j < keys else each for j, each in enumerate(of_cells)]
    if not are_numbers:
        needed = [min(each, max(least[j], 2 * _NARROWEST)) for j, each in enumerate(needed)]
    for j in range(keys, len(columns)):
        if any("=" in text for text in columns[j][1:]):  # a list of settings, which may take a line for each
            needed[j] = least[j]
    room_for = lambda piece: width - 1 - _BORDER * len(piece)
    pieces = [list(range(keys))]
    for j in range(keys, len(headings)):
        longer = [*pieces[-1], j]
        if len(pieces[-1]) > keys and sum(needed[i] for i in longer) > room_for(longer):
            pieces.append(list(range(keys)))
        pieces[-1].append(j)
    return [
        _shrink_column_widths({j: widest[j] for j in piece}, (of_cells, needed, least), room_for(piece))
        for piece in pieces
    ]


def _wrapped_text_width(texts: Sequence[str], width: int) -> int:
    """Return the longest line of some texts that are wrapped at a width."""
    return max((cell_len(line) for text in texts for line in wrap(text, width).split("\n")), default=0)


def _shrink_column_widths(
    widths: dict[int, int], floors: Sequence[Sequence[int]], room: int
) -> dict[int, int]:
    """Narrow the widest columns until all fit, down to one floor after the other."""
    for floor in floors:
        while sum(widths.values()) > room and (wide := [j for j in widths if widths[j] > floor[j]]):
            widths[max(wide, key=widths.__getitem__)] -= 1
    return widths
