"""Formatted tables: printed by rich, or written as text, Markdown, LaTeX, HTML or CSV."""

from __future__ import annotations

import html
import io
import itertools
import re
import shutil
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal, get_args

from raysim._core.files.tables.csv_writer import write_csv
from raysim._core.plugin import ConfigError, shown
from raysim._report.math_labels import to_latex, to_markdown, to_single_line
from raysim._report.table_fitting import fit_columns, wrap

if TYPE_CHECKING:
    from pandas import DataFrame
    from rich.console import Console, ConsoleOptions, RenderableType

Format = Literal["text", "markdown", "latex", "html"]

WIDTH = 80
_NUMBER = re.compile(r"(?<![\w.])-(?=\d)")
_POWER = re.compile(r"(\d)e([+-]\d+)")
Key = tuple[str, ...]
"""The headings of a row or a column, the outermost first."""


@dataclass(frozen=True, repr=False)
class WrittenTable:
    """A table of text, with units and spreads in its cells.

    Args:
        title: the table's title.
        columns: headings.
        rows: a cell for each column.
        bold: highlighted cells, as (row, column).
        numbers: whether all columns but the keys are numbers, which are right-aligned.
        notes: sentences below the table.
        groups: rows of headings above the columns', in which equal neighbours are one.
        keys: the number of columns that name a row.
        sums: the number of last rows that sum up the others.
        underlined: cells that are not significantly worse than the bold ones.
        runs: the runs behind some cells, as (row, column, paths from the job's folder). The path of a trial is that
            of its sweep, followed by "#TRIAL-SEED".
    """

    title: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]
    bold: frozenset[tuple[int, int]] = frozenset()
    numbers: bool = True
    notes: tuple[str, ...] = ()
    groups: tuple[tuple[str, ...], ...] = ()
    keys: int = 1
    sums: int = 0
    underlined: frozenset[tuple[int, int]] = frozenset()
    runs: tuple[tuple[int, int, tuple[str, ...]], ...] = ()

    def shorten(self, max_rows: int) -> WrittenTable:
        """Return the table with at most so many rows. Sums are kept first, and then rows with marks."""
        count = len(self.rows)
        if count <= max_rows:
            return self
        marked = [i for marks in (self.bold, self.underlined) for i, _ in sorted(marks)]
        by_priority = list(dict.fromkeys([*range(count - self.sums, count), *marked, *range(count)]))
        places = {old: new for new, old in enumerate(sorted(by_priority[:max_rows]))}
        rows = [list(row) for row in self.rows]
        for above, row in itertools.pairwise(
            rows[: count - self.sums]
        ):  # a group's first row may be left out
            row[: self.keys - 1] = [row[j] or above[j] for j in range(self.keys - 1)]
        return replace(
            self,
            rows=tuple(tuple(rows[i]) for i in places),
            bold=frozenset((places[i], j) for i, j in self.bold if i in places),
            underlined=frozenset((places[i], j) for i, j in self.underlined if i in places),
            notes=(f"Only {max_rows} of the {count:,} rows are shown.", *self.notes),
            runs=tuple((places[i], j, paths) for i, j, paths in self.runs if i in places),
        )

    def _flat_column_headings(self) -> list[str]:
        return [", ".join(filter(None, key)) for key in zip(*self.groups, self.columns, strict=True)]

    def __rich__(self) -> RenderableType:
        from rich.console import Group
        from rich.text import Text

        title = Text(self.title, style="italic")  # a table's own title is as narrow as the table
        return Group(title, _TerminalTable(self), *map(Text, self.notes))

    def text(self) -> str:
        """Return the table as it fits the terminal, or else 80 columns. Sentences are wrapped only for a terminal."""
        from rich.console import Console

        width = shutil.get_terminal_size((WIDTH, 0)).columns
        file = io.StringIO()
        console = Console(file=file, width=10_000, force_terminal=False, force_jupyter=False)
        console.print(_TerminalTable(self, width))
        cells = [line.rstrip() for line in file.getvalue().splitlines()]
        is_shown = getattr(sys.stdout, "isatty", bool)()
        title, *notes = (wrap(text, width) if is_shown else text for text in (self.title, *self.notes))
        return "\n".join([title, *cells, *notes])

    def markdown(self) -> str:
        """Return Markdown for GitHub, GitLab and notebooks; the title is a paragraph above."""
        lines = [list(map(to_markdown, self._flat_column_headings())), self._column_alignments("---", "---:")]
        lines += self._formatted_cells(to_markdown, "**{}**", "<ins>{}</ins>")
        table = "\n".join(f"| {' | '.join(line)} |" for line in lines)
        return "\n\n".join([to_markdown(self.title), table, *map(to_markdown, self.notes)])

    def latex(self) -> str:
        """Return a ``tabular`` with booktabs rules; title and notes are comments above it."""
        heads = " & ".join(map(to_latex, self.columns))
        cells = self._formatted_cells(
            lambda text: to_latex(text, _numbers_to_latex), r"\textbf{{{}}}", r"\underline{{{}}}"
        )
        rows = [" & ".join(row) + r" \\" for row in cells]
        if self.sums:
            rows.insert(-self.sums, r"\midrule")
        lines = [f"% {to_single_line(text)}" for text in (self.title, *self.notes)]
        lines += [
            rf"\begin{{tabular}}{{{''.join(self._column_alignments('l', 'r'))}}}",
            r"\toprule",
            *self._latex_group_header_rows(),
        ]
        return "\n".join([*lines, heads + r" \\", r"\midrule", *rows, r"\bottomrule", r"\end{tabular}"])

    def _latex_group_header_rows(self) -> Iterator[str]:
        for depth, row in enumerate(self.groups, 1):
            cells = list(map(to_latex, row[: self.keys]))
            rules = ""
            end = self.keys
            for key, equal in itertools.groupby(list(zip(*self.groups[:depth], strict=True))[self.keys :]):
                width = len(list(equal))
                cells.append(rf"\multicolumn{{{width}}}{{c}}{{{to_latex(key[-1])}}}")
                rules += rf" \cmidrule(lr){{{end + 1}-{end + width}}}" if key[-1] else ""
                end += width
            yield " & ".join(cells) + r" \\" + rules

    def html(self) -> str:
        """Return a ``table`` with the colours of the page around it."""
        sides = self._column_alignments("left", "right")
        cell = lambda kind, side, text: f'<{kind} style="text-align: {side}">{text}</{kind}>'
        row = lambda kind, texts: f"<tr>{''.join(map(cell, [kind] * len(sides), sides, texts))}</tr>"
        body = "\n".join(
            row("td", texts) for texts in self._formatted_cells(html.escape, "<b>{}</b>", "<u>{}</u>")
        )
        caption = f'<caption style="text-align: left">{html.escape(self.title)}</caption>'
        head = f"<thead>{row('th', map(html.escape, self._flat_column_headings()))}</thead>"
        notes = "".join(f"\n<p>{html.escape(note)}</p>" for note in self.notes)
        return f"<table>\n{caption}\n{head}\n<tbody>\n{body}\n</tbody>\n</table>{notes}"

    def __repr__(self) -> str:
        return self.text()

    def _repr_html_(self) -> str:
        return self.html()

    def _column_alignments(self, left: Any, right: Any) -> list[Any]:
        """Return the mark of each column's alignment."""
        return [right if self.numbers and j >= self.keys else left for j in range(len(self.columns))]

    def _formatted_cells(self, escape: Any, bold: str, underlined: str) -> list[list[str]]:
        """Return the rows with each cell escaped, and with the two patterns applied to the marked ones."""
        patterns = dict.fromkeys(self.underlined, underlined) | dict.fromkeys(self.bold, bold)
        return [
            [cell and patterns.get((i, j), "{}").format(escape(cell)) for j, cell in enumerate(row)]
            for i, row in enumerate(self.rows)
        ]


@dataclass(frozen=True)
class _TerminalTable:
    """A table's cells in a terminal, or at a given width. Columns that do not fit go on below."""

    table: WrittenTable
    width: int = 0

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[RenderableType]:
        from rich.table import Table
        from rich.text import Text

        table = self.table
        headings = ["\n".join(texts) for texts in zip(*table.groups, table.columns, strict=True)]
        styles = dict.fromkeys(table.underlined, "underline") | dict.fromkeys(table.bold, "bold")
        for widths in fit_columns(
            headings, table.rows, table.keys, self.width or options.max_width, table.numbers
        ):
            out = Table()
            for j, width in widths.items():
                side = "right" if table.numbers and j >= table.keys else "left"
                out.add_column(Text(wrap(headings[j], width)), justify=side, overflow="fold")
            for i, row in enumerate(table.rows):
                out.add_row(
                    *[Text(wrap(row[j], width), styles.get((i, j), "")) for j, width in widths.items()]
                )
            yield out


def build_pivot_table(
    title: str,
    names: tuple[Key, Key],
    cells: Mapping[tuple[Key, Key], str],
    bold: Collection[tuple[Key, Key]] = (),
    transposed: bool = False,
    underlined: Collection[tuple[Key, Key]] = (),
    runs: Collection[tuple[Key, Key, tuple[str, ...]]] = (),
) -> WrittenTable:
    """Return a table whose rows and columns may be grouped.

    Args:
        title: the table's title.
        names: what each heading of a row is, and each heading of a column.
        cells: texts by row and column, which keep the order of their first cells.
        bold: the highlighted ones.
        transposed: swap rows and columns.
        underlined: the cells that are not significantly worse than the bold ones.
        runs: the runs behind some cells, after their row and column.
    """
    if transposed:
        swapped = {(b, a): text for (a, b), text in cells.items()}
        return build_pivot_table(
            title,
            (names[1], names[0]),
            swapped,
            {(b, a) for a, b in bold},
            underlined={(b, a) for a, b in underlined},
            runs=[(b, a, paths) for a, b, paths in runs],
        )
    down, across = (
        {key: i for i, key in enumerate(dict.fromkeys(keys))} for keys in zip(*cells, strict=True)
    )
    width = len(names[0])
    rows = []
    for above, key in itertools.pairwise([(), *down]):
        heads = ["" if key[: i + 1] == above[: i + 1] else text for i, text in enumerate(key)]
        rows.append((*heads, *(cells.get((key, column), "–") for column in across)))
    corners = [(*[""] * (width - 1), name) for name in names[1]]
    if len(names[1]) == 1 or names[1][0] == "variant":  # such columns need no name
        corners = [*[("",) * width] * (len(names[1]) - 1), names[0]]
    *groups, columns = (
        (*corner, *level) for corner, level in zip(corners, zip(*across, strict=True), strict=True)
    )
    return WrittenTable(
        title,
        columns,
        tuple(rows),
        bold=frozenset((down[a], width + across[b]) for a, b in bold),
        groups=tuple(groups),
        keys=width,
        underlined=frozenset((down[a], width + across[b]) for a, b in underlined),
        runs=tuple((down[a], width + across[b], paths) for a, b, paths in runs),
    )


def render_tables(tables: Sequence[WrittenTable], format: Format) -> str:
    """Return tables, one after the other, in one of the formats.

    Raises:
        ConfigError: there is no such format.
    """
    if format not in get_args(Format):
        raise ConfigError(f"A table is written as {', '.join(get_args(Format))}, got {shown(format)}.")
    return "\n\n".join(getattr(table, format)() for table in tables)


def _numbers_to_latex(text: str) -> str:
    """Return text with minus signs and powers of ten in LaTeX's notation."""
    text = _NUMBER.sub("$-$", text)
    return _POWER.sub(lambda m: rf"{m[1]}$\cdot 10^{{{int(m[2])}}}$", text)


def csv(table: DataFrame) -> str:
    """Return a table as CSV without its index; an apostrophe marks text that a spreadsheet would compute (CWE-1236).

    Args:
        table: the table; numbers, including negative ones, are left unchanged.
    """
    return write_csv(table)
