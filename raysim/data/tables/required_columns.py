"""The columns that a ``Table`` needs, and whether the one to predict holds labels or amounts."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._core.files.tables.column_arrays import (
    CategoricalColumn,
    FreeTextColumn,
    NumericColumn,
    read_categorical_column,
    read_typed_column,
)
from raysim._core.files.tables.joined_rows import Rows
from raysim._core.plugin import ConfigError
from raysim.data.tables.config_field_types import Target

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
    features: list[NumericColumn | CategoricalColumn]
    y: NumericColumn | CategoricalColumn
    clients: CategoricalColumn | None
    texts: FreeTextColumn | None = None


def read_target_column(rows: Rows, name: str, choice: Target | None) -> NumericColumn | CategoricalColumn:
    """Return the column to predict, as words if it holds class labels.

    Args:
        rows: the table.
        name: of the column.
        choice: ``Table.target``; None decides by the values.

    Raises:
        ConfigError: the values leave both open, or contradict the choice.
    """
    if choice == "classes":
        return read_categorical_column(rows, name)
    column = read_typed_column(rows, name)
    if isinstance(column, CategoricalColumn):
        if choice == "numbers":
            raise ConfigError(
                f"Table.target is 'numbers', but column {name!r} holds words such as {column.words[0]!r}."
            )
        return column
    if choice == "numbers":
        return column
    if column.kind == "boolean":
        return read_categorical_column(rows, name)
    value_n = column.value_n[~column.missing_n]
    if column.kind == "real" and (value_n % 1).any():
        return column
    different = len(np.unique(value_n))
    if column.kind == "whole" and different <= min(_MAX_CLASSES, len(value_n) // 2):
        return read_categorical_column(rows, name)
    raise ConfigError(
        f"Column {name!r} holds {different:,} different integers, which may be labels or amounts. Set Table.target to "
        "'classes' or 'numbers'."
    )
