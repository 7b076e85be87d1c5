"""More rows of a table as a test set, encoded by the notes of the training rows."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

import numpy as np
import pandas as pd

from raysim._core.files.tables.column_arrays import (
    CategoricalColumn,
    FreeTextColumn,
    NumericColumn,
    read_categorical_column,
    read_free_text_columns,
    read_typed_column,
)
from raysim._core.files.tables.joined_rows import Rows, strip_field_advice
from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
from raysim._core.interfaces import DataError, Dataset
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import DataWarning
from raysim._exchange.evaluation.class_names import is_single_label_dataset, resolve_class_indices
from raysim.data.tables import append_predictions
from raysim.data.tables.config_field_types import DataFrame
from raysim.data.tables.encoding import encode_new_rows, vocabulary_from_notes
from raysim.data.tables.predict_new_rows import complete
from raysim.data.tables.resolve_files_and_columns import open_sources
from raysim.data.tokens.texts_to_token_rows import pad_tokens, tokenise_for_classification

if TYPE_CHECKING:
    from raysim.data.tables.tabular_data import Table


def encode_test_rows(given: str | pd.DataFrame, table: Table, like: Dataset) -> tuple[np.ndarray, np.ndarray]:
    """Return inputs and targets of new rows. Missing values are treated as ``Table.missing`` says.

    Args:
        given: a path or pattern, or a DataFrame.
        table: the experiment's data.
        like: what they loaded.

    Raises:
        ConfigError: the notes do not say how to encode the rows, or a label is unknown.
        DataError: columns or values are missing.
    """
    if table.standardize == "per client":
        raise ConfigError(
            "the numbers of each client are standardised by themselves, so other rows have no scale. Set "
            "Table.standardize=global."
        )
    notes = complete(like.notes, table)
    with strip_field_advice():
        form = append_predictions.csv_format_from_notes(notes)
        sources = open_sources(
            DataFrame(given) if isinstance(given, pd.DataFrame) else given, form, ReadProgress()
        )
        rows = Rows(sources, [table.y], as_text=[table.y] if table.y in table.categories else [])
        y = (
            read_categorical_column(rows, table.y)
            if is_single_label_dataset(like)
            else read_typed_column(rows, table.y)
        )
        if table.tokenizer is None:
            columns = append_predictions.read(sources, notes)[1]
            noted = zip(columns, notes["features"], strict=True)
            unfilled = [
                c for c, note in noted if "missing" not in note and table.missing in ("refuse", "drop")
            ]
            x = encode_new_rows(columns, notes, table.encode)[0]
            used_m = _complete_rows(rows, [y, *unfilled], table)
            return x[used_m], _encode_targets(y, used_m, like)
        texts = read_free_text_columns(sources, [note["column"] for note in notes["features"]])
        used_m = _complete_rows(rows, [y, texts], table)
        return _tokens(texts, used_m, table, like), _encode_targets(y, used_m, like)


def _complete_rows(
    rows: Rows, needed: list[NumericColumn | CategoricalColumn | FreeTextColumn], table: Table
) -> np.ndarray:
    """Return the positions of the rows that have a value in each of these columns."""
    used_n = np.ones(len(rows), bool)
    for column in needed:
        if column.missing_n.any() and table.missing == "refuse":
            raise DataError(
                f"{rows.place(int(column.missing_n.argmax()), column.name)}: the value is missing. Fill it, remove the "
                "row, or set Table.missing='drop'."
            )
        used_n &= ~column.missing_n
    if not used_n.any():
        raise DataError(f"each row of {rows.describe_row_sources(~used_n)} lacks a value.")
    return np.flatnonzero(used_n)


def _encode_targets(y: NumericColumn | CategoricalColumn, used_m: np.ndarray, like: Dataset) -> np.ndarray:
    if isinstance(y, NumericColumn):
        return y.value_n[used_m].astype(np.float32)[:, None]
    if not is_single_label_dataset(like):
        raise DataError(
            f"column {y.name!r} holds words such as {y.words[0]!r}, but the training rows had numbers."
        )
    codes, which_m = np.unique(y.code_n[used_m], return_inverse=True)
    # Unlike labels that a user names, these never stand for the numbers of classes.
    numbers = resolve_class_indices(
        f"column {y.name!r}", [y.words[code] for code in codes], like, by_name=True
    )
    return np.array(numbers, np.int64)[which_m]


def _tokens(texts: FreeTextColumn, used_m: np.ndarray, table: Table, like: Dataset) -> np.ndarray:
    """Return texts as rows of the experiment's width."""
    assert table.tokenizer is not None
    vocabulary = vocabulary_from_notes(like.notes, table.tokenizer)
    width = like.inputs[0].shape[0] if like.inputs else like.x_test.shape[1]
    tokens, new = tokenise_for_classification(
        texts.text_n[used_m].tolist(), lambda i: f"row {used_m[i] + 1}", vocabulary, width
    )
    if (cut := new["texts"]["cut"]) and width < table.length:
        warnings.warn(
            f"{cut:,} of {len(used_m):,} texts of a test set are cut to {width} tokens, the length of the longest in "
            "the experiment's own table.",
            DataWarning,
            stacklevel=2,
        )
    return pad_tokens(tokens, vocabulary.padding, mask=vocabulary.mask, width=width)[0]
