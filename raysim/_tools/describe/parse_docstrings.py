"""Reads a docstring in Google's style into paragraphs, lists, formulas and sections."""

from __future__ import annotations

import inspect
import itertools
import re
import textwrap
from dataclasses import dataclass, field
from typing import Literal

_FORMULA = re.compile(r"←| <- |;  \S")
"""Marks a sentence that keeps its layout: it assigns with an arrow, or sets steps apart by two spaces."""
_WITH_ENTRIES = ("Args", "Attributes", "Raises")
_WITH_TEXT = ("Returns", "Yields", "Paper")


@dataclass(frozen=True)
class TextBlock:
    """A paragraph, list, formula or piece of code in a docstring.

    Args:
        kind: a "paragraph" or a "list", which may be wrapped, or a formula or code, which stays "verbatim".
        lines: the paragraph in one line, the list's items, or the lines as written.
    """

    kind: Literal["paragraph", "list", "verbatim"]
    lines: tuple[str, ...]


@dataclass
class Docstring:
    """A docstring in pieces.

    Args:
        body: all that is in no section, beginning with the summary.
        entries: for the sections "Args", "Attributes" and "Raises", the text of each name.
        texts: the sections "Returns", "Yields" and "Paper", each in one line.
    """

    body: list[TextBlock] = field(default_factory=list)
    entries: dict[str, dict[str, str]] = field(default_factory=dict)
    texts: dict[str, str] = field(default_factory=dict)


def read(text: str | None) -> Docstring:
    """Return the pieces of a docstring."""
    doc = Docstring()
    for paragraph in filter(None, re.split(r"\n{2,}", inspect.cleandoc(text or ""))):
        section, _, rest = paragraph.partition(":")
        if section in _WITH_ENTRIES:
            entries = (entry.partition(":") for entry in _join_continuation_lines(textwrap.dedent(rest)))
            doc.entries[section] = {name: meaning.strip() for name, _, meaning in entries}
        elif section in _WITH_TEXT:
            doc.texts[section] = " ".join(rest.split())
        else:
            doc.body += _parse_text_blocks(paragraph, summary=not doc.body)
    return doc


def _parse_text_blocks(paragraph: str, summary: bool) -> list[TextBlock]:
    lines = re.sub("::$", ":", paragraph).splitlines()
    if paragraph.startswith((" ", ">>>")):
        return [TextBlock("verbatim", tuple(textwrap.dedent(paragraph).splitlines()))]
    before = list(itertools.takewhile(lambda line: not line.startswith("- "), lines))
    listed = lines[len(before) :]
    if listed and (not before or before[-1].endswith(":")):
        items = tuple(item.removeprefix("- ") for item in _join_continuation_lines("\n".join(listed)))
        return [*(_parse_text_blocks("\n".join(before), summary) if before else []), TextBlock("list", items)]
    if summary:
        return [_paragraph_block(lines)]
    if "\n " in paragraph:
        return [_verbatim_block(lines)]
    sentences = re.split(r"(?<=\.\s)|(?<=:\n)", "\n".join(lines))
    pieces = itertools.groupby(sentences, lambda sentence: bool(_FORMULA.search(sentence)))
    return [
        (_verbatim_block if formula else _paragraph_block)("".join(same).strip().splitlines())
        for formula, same in pieces
    ]


def _paragraph_block(lines: list[str]) -> TextBlock:
    return TextBlock("paragraph", (" ".join(" ".join(lines).split()),))


def _verbatim_block(lines: list[str]) -> TextBlock:
    return TextBlock("verbatim", tuple(line.replace("``", "") for line in lines))


def _join_continuation_lines(text: str) -> list[str]:
    """Join each line with the indented lines below it."""
    return [" ".join(item.split()) for item in re.split(r"\n(?=\S)", text.strip())]
