"""The columns that a ``Table`` needs, and whether the one to predict holds labels or amounts."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._core.files.tables.columns import Numbers, Texts, WordColumn, as_column, as_words
from raysim._core.files.tables.rows import Rows
from raysim._core.plugin import ConfigError
from raysim.data.tables.fields import Target

_MAX_CLASSES = 100  # integers in ``Table.y`` are labels by default if no more are different, and repeat


@dataclass(frozen=True)
class Columns:
    """The columns that a ``Table`` needs.

    Args:
        rows: of the table, followed by those of separate test files.
        tested_n: whether a row is from a separate test file.
        features: the columns to predict from, unless that is a text.
        y: the column to predict.
        clients: the client of each row; None if no column names clients.
        texts: the text to predict from; None if there is none.
    """

    rows: Rows
    tested_n: np.ndarray
    features: list[Numbers | WordColumn]
    y: Numbers | WordColumn
    clients: WordColumn | None
    texts: Texts | None = None


def as_target(rows: Rows, name: str, choice: Target | None) -> Numbers | WordColumn:
    """Return the column to predict, as words if it holds class labels.

    Args:
        rows: the table.
        name: of the column.
        choice: ``Table.target``; None decides by the values.

    Raises:
        ConfigError: the values leave both open, or contradict the choice.
    """
    if choice == "classes":
        return as_words(rows, name)
    column = as_column(rows, name)
    if isinstance(column, WordColumn):
        if choice == "numbers":
            raise ConfigError(
                f"Table.target is 'numbers', but column {name!r} holds words such as {column.words[0]!r}."
            )
        return column
    if choice == "numbers":
        return column
    if column.kind == "boolean":
        return as_words(rows, name)
    value_n = column.value_n[~column.missing_n]
    if column.kind == "real" and (value_n % 1).any():
        return column
    different = len(np.unique(value_n))
    if column.kind == "whole" and different <= min(_MAX_CLASSES, len(value_n) // 2):
        return as_words(rows, name)
    raise ConfigError(
        f"Column {name!r} holds {different:,} different integers, which may be labels or amounts. Set Table.target to "
        "'classes' or 'numbers'."
    )
