"""Formatted tables: printed by rich, or written as text, Markdown, LaTeX, HTML or CSV."""

from __future__ import annotations

import html
import io
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, get_args

from raysim.core.plugin import ConfigError, shown
from raysim.files.tables.writing import write_csv

if TYPE_CHECKING:
    from pandas import DataFrame
    from rich.console import RenderableType

Format = Literal["text", "markdown", "latex", "html"]

_NUMBER = re.compile(r"(?<![\w.])-(?=\d)")
_POWER = re.compile(r"(\d)e([+-]\d+)")
_LATEX = str.maketrans(
    {
        **{c: f"\\{c}" for c in "&%$#_{}"},
        "\\": r"\textbackslash{}",
        "~": r"\textasciitilde{}",
        "^": r"\textasciicircum{}",
        "–": "--",
        "±": r"$\pm$",
        "†": r"$\dagger$",
        "×": r"$\times$",
        "≥": r"$\geq$",
        "≤": r"$\leq$",
        "<": "$<$",
        ">": "$>$",
    }
)


@dataclass(frozen=True, repr=False)
class WrittenTable:
    """A table of text, with units and spreads in its cells.

    Args:
        title: the table's title.
        columns: headings.
        rows: a cell for each column.
        bold: highlighted cells, as (row, column).
        numbers: whether all columns but the first are numbers, which are right-aligned.
        notes: sentences below the table.
    """

    title: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    bold: frozenset[tuple[int, int]] = frozenset()
    numbers: bool = True
    notes: tuple[str, ...] = ()

    def __rich__(self) -> RenderableType:
        from rich.console import Group
        from rich.table import Table
        from rich.text import Text

        out = Table()
        for name, side in zip(self.columns, self._sides("left", "right"), strict=True):
            out.add_column(Text(name), justify=side, overflow="fold")
        for i, row in enumerate(self.rows):
            out.add_row(*[Text(cell, "bold" if (i, j) in self.bold else "") for j, cell in enumerate(row)])
        title = Text(self.title, style="italic")  # a table's own title is as narrow as the table
        return Group(title, out, *map(Text, self.notes))

    def text(self) -> str:
        """Return the table as a terminal shows it, without wrapping lines."""
        from rich.console import Console

        console = Console(file=io.StringIO(), width=10_000, force_terminal=False, force_jupyter=False)
        console.print(self)
        return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())  # type: ignore[attr-defined]

    def markdown(self) -> str:
        """Return Markdown for GitHub, GitLab and notebooks; the title is a paragraph above."""
        escape = lambda text: re.sub(r"([\\|*`<\[])", r"\\\1", text)
        lines = [[escape(name) for name in self.columns], self._sides("---", "---:")]
        lines += self._cells(escape, "**{}**")
        table = "\n".join(f"| {' | '.join(line)} |" for line in lines)
        return "\n\n".join([escape(self.title), table, *map(escape, self.notes)])

    def latex(self) -> str:
        """Return a ``tabular`` with booktabs rules; title and notes are comments above it."""
        escape = lambda text: text.translate(_LATEX)
        heads = " & ".join(map(escape, self.columns))
        rows = [
            " & ".join(row) + r" \\"
            for row in self._cells(lambda text: _maths(escape(text)), r"\textbf{{{}}}")
        ]
        lines = [f"% {text}" for text in (self.title, *self.notes)]
        lines += [rf"\begin{{tabular}}{{{''.join(self._sides('l', 'r'))}}}", r"\toprule"]
        return "\n".join([*lines, heads + r" \\", r"\midrule", *rows, r"\bottomrule", r"\end{tabular}"])

    def html(self) -> str:
        """Return a ``table`` with the colours of the page around it."""
        sides = self._sides("left", "right")
        cell = lambda kind, side, text: f'<{kind} style="text-align: {side}">{text}</{kind}>'
        row = lambda kind, texts: f"<tr>{''.join(map(cell, [kind] * len(sides), sides, texts))}</tr>"
        body = "\n".join(row("td", texts) for texts in self._cells(html.escape, "<b>{}</b>"))
        caption = f'<caption style="text-align: left">{html.escape(self.title)}</caption>'
        head = f"<thead>{row('th', map(html.escape, self.columns))}</thead>"
        notes = "".join(f"\n<p>{html.escape(note)}</p>" for note in self.notes)
        return f"<table>\n{caption}\n{head}\n<tbody>\n{body}\n</tbody>\n</table>{notes}"

    def __repr__(self) -> str:
        return self.text()

    def _repr_html_(self) -> str:
        return self.html()

    def _sides(self, left: Any, right: Any) -> list[Any]:
        """Return the mark of each column's alignment."""
        return [left, *[right if self.numbers else left] * (len(self.columns) - 1)]

    def _cells(self, escape: Any, bold: str) -> list[list[str]]:
        """Return the rows with each cell escaped, and bold ones marked."""
        mark = lambda i, j, text: bold.format(text) if text and (i, j) in self.bold else text
        return [[mark(i, j, escape(cell)) for j, cell in enumerate(row)] for i, row in enumerate(self.rows)]


def write(tables: Sequence[WrittenTable], format: Format) -> str:
    """Return tables, one after the other, in one of the formats.

    Raises:
        ConfigError: there is no such format.
    """
    if format not in get_args(Format):
        raise ConfigError(f"A table is written as {', '.join(get_args(Format))}, got {shown(format)}.")
    return "\n\n".join(getattr(table, format)() for table in tables)


def _maths(text: str) -> str:
    """Return text with minus signs and powers of ten in LaTeX's notation."""
    text = _NUMBER.sub("$-$", text)
    return _POWER.sub(lambda m: rf"{m[1]}$\cdot 10^{{{int(m[2])}}}$", text)


def csv(table: DataFrame) -> str:
    """Return a table as CSV without its index; an apostrophe marks text that a spreadsheet would compute (CWE-1236).

    Args:
        table: the table; numbers, including negative ones, are left unchanged.
    """
    return write_csv(table)
