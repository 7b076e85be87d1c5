"""What ``raysim describe`` prints: the list of parts, one part, or one column."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import Any

from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError, Plugin, paper, summary
from raysim._report.column_definitions import (
    METRICS,
    PLACEHOLDERS,
    column_descriptions,
    column_name_placeholders,
)
from raysim._tools.describe.component_catalogue import (
    catalogue,
    category_of,
    components_with_same_name,
    fields,
    find,
    known_as,
)
from raysim._tools.describe.parse_docstrings import TextBlock, read
from raysim.topologies.spectrum import beta, period


def description_of(name: str) -> Any:
    """Return all that has this name, for rich to print: a part or a published method, a column, or both.

    Raises:
        ConfigError: nothing has this name; the message suggests similar ones.
    """
    from rich.console import Group
    from rich.text import Text

    columns = render_column_description(name)
    try:
        parts, alias = (
            [line for cls in components_with_same_name(find(name)) for line in ("", card(cls))][1:],
            known_as(name),
        )
    except ConfigError:
        if columns is None:
            raise
        return columns
    if alias and find(name).__name__.lower() == name.lower():  # a part of another kind has this name too
        alias = f"As a rule, {alias} Elsewhere it is this component:"
    return Group(
        *([Text(f"{alias}\n")] if alias else []), *parts, *(() if columns is None else ("", columns))
    )


def listing() -> Any:
    """Return a table of all parts for rich to print, with a line for each, and the columns of the metrics."""
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, show_header=False, pad_edge=False)
    table.add_column(no_wrap=True)
    table.add_column()
    for kind, group in catalogue().items():
        table.add_row(Text(f"\n{kind}", style="bold"), "")
        for name, cls in group.items():
            table.add_row(Text(f"  {name}", style="cyan"), Text(_simplify_backticks(summary(cls))))
    table.add_row(Text("\ncolumns", style="bold"), "")
    table.add_row("", Text(", ".join(name for name in METRICS if name.islower())))
    return table


def card(cls: type[Plugin]) -> Any:
    """Return the full description of a part for rich to print."""
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    prose = [_simplify_backticks(_block_to_terminal_text(block)) for block in read(cls.__doc__).body]
    table = Table(box=None, pad_edge=False, header_style="bold")
    for column in ("field", "type", "default", "meaning"):
        table.add_column(column, overflow="fold", no_wrap=column == "field")
    for f in fields(cls):
        table.add_row(
            Text(f.name, style="cyan"), Text(f.type), Text(f.default), Text(_simplify_backticks(f.meaning))
        )
    head = Text.assemble((cls.__name__, "bold cyan"), f"  ({category_of(cls)})")
    parts = [head, *(Text("\n" + p) for p in prose), "", table if fields(cls) else Text("No fields.")]
    if issubclass(cls, Topology) and all(f.default != "required" for f in fields(cls)):
        with contextlib.suppress(ConfigError):  # a random graph has no period
            parts.append(Text("\n" + mixing_speed(cls())))
    parts += [Text(f"\nPaper: {_simplify_backticks(paper(cls))}")] if paper(cls) else []
    return Group(*parts, *(Text(f"Example: {command}") for command in examples(cls)))


def render_column_description(name: str) -> Any:
    """Return the meaning of a column in each table that has it, for rich to print; None if no table has."""
    from rich.text import Text

    found = [
        pair for pair in column_descriptions(name) if pair[1].name not in ("COLUMN", "FIELD")
    ]  # too general to help
    cards = []
    for group, column in found:
        lines = [column.meaning[0].upper() + column.meaning[1:]]
        lines += [f"Unit: {column.unit}."] if column.unit else []
        lines += [f"Appears {column.when or 'always'}.", group.about]
        lines += [f"{word} is {PLACEHOLDERS[word]}" for word in column_name_placeholders(column.name)]
        family = "" if column.name == name else f", of the form {column.name}"
        head = (name, "bold cyan"), f"  (column of {group.table}{family})\n"
        cards.append(Text.assemble(*head, _simplify_backticks("\n".join(lines))))
    return Text("\n\n").join(cards) if cards else None


def examples(cls: type[Plugin]) -> list[str]:
    """Return commands that run examples with a part; [] if raysim was installed without its examples."""
    folder, commands = Path(__file__).parents[3] / "examples", []
    for file in sorted(folder.glob("papers/*.py")):
        code = file.read_text(encoding="utf-8")
        studies = [folder / "papers" / "studies" / name for name in re.findall(r'"(\w+\.yaml)"', code)]
        is_named = any(
            re.search(rf"[:\[] ?{cls.__name__}\b", each.read_text(encoding="utf-8")) for each in studies
        )
        if is_named or re.search(rf"\.{cls.__name__}\b", code):
            commands.append(f"raysim papers {file.stem}")
    for file in sorted(folder.rglob("*.yaml")):
        text = file.read_text(encoding="utf-8")
        command = re.search(rf"^# +(raysim \w+ examples/{file.relative_to(folder)})", text, re.M)
        if command and re.search(rf"^[^#\n]*: {cls.__name__}\b", text, re.M):
            commands.append(command[1])
    return commands


def mixing_speed(topology: Topology) -> str:
    """Return β and the spectral gap 1 - β for 8, 32 and 100 clients, a line each."""
    period_of = " over a period" * topology.varies
    lines = [f"Mixing{period_of}: β = ||W - 11ᵀ/n|| (0 averages at once, 1 never mixes), spectral gap 1 - β"]
    for clients in (8, 32, 100):
        b, rounds = beta(topology, clients), period(topology, clients)
        over = f" ({rounds} rounds)" if topology.varies else ""
        lines.append(f"  {clients:3} clients{over}: β {b:.4f}, gap {1 - b:.3g}")
    return "\n".join(lines)


def _block_to_terminal_text(block: TextBlock) -> str:
    """A block with line breaks only where they matter, for the terminal to wrap."""
    mark = {"paragraph": "", "list": "- ", "verbatim": "    "}[block.kind]
    return "\n".join(mark + line for line in block.lines)


def _simplify_backticks(text: str) -> str:
    return text.replace("``", "`")
