"""Writes Markdown that also reads well as plain text: lists in place of tables, and no needless backslash."""

from __future__ import annotations

import re
from collections.abc import Iterable

from raysim.describe.docstrings import Block

WIDTH = 120
_CODE = re.compile(r"``(.+?)``|`(.+?)`")
_MARKUP = re.compile(
    r"""\\(?=[!-/:-@\[-`{-~]|$)    # a backslash that would escape
    | `
    | \*(?=\S)                     # these may open emphasis or a strikethrough; without that, nothing closes
    | (?<![^\W_])_(?=\S)
    | ~(?=\S)
    | <(?=[A-Za-z/!?])             # a tag
    | &(?=\#?\w+;)                 # an entity
    | (?<=\])[(:] | (?<=\[)\^      # a link or a footnote
    | \$                           # GitHub's formulas
    """,
    re.VERBOSE,
)
_STARTS_BLOCK = re.compile(r"[>|]|(?:[-+*=_#]+|\d+[.)])$|~~~")
"""Matches a word that must not be the first of a line."""


def text(plain: str) -> str:
    """Return a docstring's text as Markdown: code stays code, and all else stays text."""
    pieces, end = [], 0
    for code in _CODE.finditer(plain):
        pieces += [_escaped(plain[end : code.start() + 1])[:-2], f"`{code[1] or code[2]}`"]
        end = code.end()
    return "".join([*pieces, _escaped(plain[end:])])


def _escaped(plain: str) -> str:
    return _MARKUP.sub(lambda found: "\\" + found[0], plain)


def paragraph(markdown: str, first: str = "") -> str:
    """Wrap Markdown between words.

    Args:
        markdown: one line, in which text has passed through ``text``.
        first: the start of the first line; the others are indented as far.
    """
    words: list[str] = []
    for word in re.findall(r"(?:`[^`]*`|\[[^]]*\]\(|\S)+", markdown):
        if not _STARTS_BLOCK.match(word):
            words.append(word)
        elif words:
            words[-1] += f" {word}"
        else:
            words.append(re.sub(r"\D", lambda sign: "\\" + sign[0], word, count=1))
    lines = [first + words[0]]
    for word in words[1:]:
        if len(lines[-1]) + 1 + len(word) <= WIDTH:
            lines[-1] += f" {word}"
        else:
            lines.append(" " * len(first) + word)
    return "\n".join(lines)


def items(markdown: Iterable[str]) -> str:
    """Return a list."""
    return "\n".join(paragraph(item, "- ") for item in markdown)


def entry(name: str, facts: Iterable[str], meaning: str) -> str:
    """Return an item for a field, an option or a column.

    Args:
        name: its name.
        facts: Markdown to show in brackets, such as type and default; empty ones are left out.
        meaning: plain text.
    """
    known = "; ".join(filter(None, facts))
    return f"`{name}`" + (f" ({known})" if known else "") + (f": {text(meaning)}" if meaning else "")


def fenced(lines: Iterable[str], language: str = "text") -> str:
    """Return lines that are shown as they are."""
    return "\n".join([f"```{language}", *lines, "```"])


def blocks(body: Iterable[Block]) -> list[str]:
    """Return the body of a docstring."""
    written = {
        "paragraph": lambda lines: paragraph(text(lines[0])),
        "list": lambda lines: items(map(text, lines)),
        "verbatim": lambda lines: fenced(lines, "pycon" if lines[0].startswith(">>>") else "text"),
    }
    return [written[block.kind](block.lines) for block in body]


def anchor(heading: str) -> str:
    """Return the name that GitHub gives a heading, for links."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def link(heading: str, page: str = "") -> str:
    """Return a link to a heading, by default on the same page."""
    return f"[{heading}]({page}#{anchor(heading)})"
