"""Whether the first row of a table holds names or values, and what columns without names are called."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Sequence

from raysim._core.files.tables.name_matching import normalise_and_casefold
from raysim._core.files.tables.number_parsing import is_number, is_number_with_mark, parse_number

_NO_NUMBER = re.compile(r"[-?.*]*|n/?a|nan|null|none|[-+]?inf|\\N", re.IGNORECASE)
_COLUMNS = 100  # that are looked at, from each end
_ROWS = 10  # from which it means something that a word does not recur


def default_column_name(position: int) -> str:
    """Return the name of a column that has none, by its position from 0."""
    return f"column {position + 1}"


def is_default_column_name(name: str) -> bool:
    """Return whether a name is one that ``default_column_name`` gives."""
    return bool(re.fullmatch(r"column \d+", normalise_and_casefold(name)))


def is_data_row(first: Sequence[str], below: Sequence[Sequence[str]]) -> bool | None:
    """Return whether a row holds values like the rows below it, and not their names; None if nothing shows it."""
    rows = [row for row in below if len(row) == len(first) and row != first]
    places = [i for i in range(len(first)) if min(i, len(first) - 1 - i) < _COLUMNS]
    recurs: list[bool] = []
    named = 0
    for i in places:
        cell = first[i].strip()
        if is_number(cell) or _NO_NUMBER.fullmatch(cell):
            continue
        column = [word for row in rows if not _NO_NUMBER.fullmatch(word := row[i].strip())]
        uses = Counter(column)
        if cell not in uses and _is_likely_column_name(cell, column):
            named += 1
        elif len(column) >= max(_ROWS, 3 * len(uses)):
            recurs.append(cell in uses)
    numbers = [
        parse_number(cell, "." if is_number_with_mark(cell, ".") else ",")
        for cell in first
        if is_number(cell)
    ]
    steps = {b - a for a, b in itertools.pairwise(numbers)}
    ordered = all(step > 0 for step in steps) or all(step < 0 for step in steps)
    codes = len({value for value in numbers if isinstance(value, int)}) == len(numbers)
    if named:  # a single word above numbers may be a mistake among values
        return named == 1 and bool(numbers) and (all(recurs) if recurs else not (ordered or codes))
    if not numbers:
        return 2 * sum(recurs) > len(recurs) if recurs else None
    if any(recurs):
        return True
    # Names may be numbers too: pandas' 0, 1, 2, or years and wavelengths beside the name of a label.
    counting = steps == {1} and numbers[0] == 0
    regular = len(steps) == 1 and len(numbers) > 4
    years = len(numbers) > 1 and all(value in range(1800, 2101) for value in numbers)
    if (recurs and (ordered or codes)) or (ordered and (counting or regular or years)):
        return None
    return True


def _is_likely_column_name(word: str, column: Sequence[str]) -> bool:
    """Return whether a word stands above numbers, or alone above sentences."""
    if sum(map(is_number, column)) > 0.9 * len(column):
        return True
    sentences = sum(cell.count(" ") >= 3 for cell in column)
    return word.isidentifier() and len(column) >= _ROWS and sentences > 0.9 * len(column)
