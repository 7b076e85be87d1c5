"""``raysim describe``, and the reference in ``docs/reference``, both read from the code.

``known_parts.py`` has the parts and their fields, ``docstrings.py`` reads docstrings, and ``terminal.py`` prints them.
``pages.py`` says what each page of the reference has; it is written with ``markdown.py``, from the same parts and
docstrings, from ``members.py`` for functions and classes, and from ``commands.py``. Columns are in
``report/columns.py``.
"""

from raysim.describe.known_parts import (
    PARTS,
    FieldCard,
    catalogue,
    fields,
    find,
    in_words,
    kind_of,
    known_as,
    snippet,
)
from raysim.describe.terminal import card, described, examples, listing, mixing_speed

__all__ = [
    "PARTS",
    "FieldCard",
    "card",
    "catalogue",
    "described",
    "examples",
    "fields",
    "find",
    "in_words",
    "kind_of",
    "known_as",
    "listing",
    "mixing_speed",
    "snippet",
]
