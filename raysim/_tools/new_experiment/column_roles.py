"""Guess the roles of a table's columns: the target and its task, the clients, the split, and leaks of the target."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

import numpy as np

from raysim._core.files.tables.header_detection import is_default_column_name
from raysim._core.interfaces import DataError
from raysim._tools.new_experiment import name_heuristics
from raysim._tools.new_experiment.column_survey import FEW, MOST_WORDS, SurveyedColumn
from raysim.data.tables.required_columns import CategoricalColumn, NumericColumn

LAST = "the last column that suits"
"""The weakest reason for a target."""
_SAMPLE = 2000  # rows in which leaks are looked for


def is_split_column(column: SurveyedColumn) -> bool:
    """Return whether a column divides the rows into training and test set, or into folds."""
    if isinstance(column.values, CategoricalColumn) and len(column.values.words) <= 4:
        parts = set(map(name_heuristics.dataset_split_of_name, column.values.words))
        if "train" in parts and None not in parts:
            return True
    words = [
        word
        for word in name_heuristics.split_name_words(column.name)
        if word not in ("is", "in", "set", "cv", "id")
    ]
    if words in (["split"], ["fold"], ["kfold"]):
        return len(column.rows_K) <= 20 and (column.whole or isinstance(column.values, CategoricalColumn))
    # "test" alone is as often the result of a medical test.
    flag = (
        len(words) == 1
        and name_heuristics.dataset_split_of_name(words[0])
        and name_heuristics.name_has_word(column.name, ("is", "in", "set"))
    )
    return (
        bool(flag) and not name_heuristics.name_has_word(column.name, ("valid",)) and len(column.rows_K) == 2
    )


def is_usable_test_marker(column: SurveyedColumn) -> bool:
    """Return whether ``Table.test`` reads a column that ``is_split_column`` as it is meant."""
    if isinstance(column.values, CategoricalColumn):
        return {word.lower() for word in column.values.words} == {"train", "test"}
    return name_heuristics.dataset_split_of_name(column.name) in ("test", "validation")


_JOINED_TARGET = re.compile(r"(target|label)(var|variable|val|value|col|column)|(class|y)(target|label)")


def target(
    columns: Sequence[SurveyedColumn], unlabelled: Collection[str]
) -> tuple[SurveyedColumn, str] | None:
    """Return the column that is likeliest to be predicted, and why; None if there is none.

    Args:
        columns: to choose from.
        unlabelled: names of the columns that a file of test rows lacks.

    Raises:
        DataError: it cannot be read. Predicting another column instead would hide that.
    """
    words = {
        column.name: [w for w in name_heuristics.split_name_words(column.name) if w != "is"]
        for column in columns
    }
    called = lambda known: [c for word in known for c in columns if words[c.name] == [word]]
    coordinates = called(["x"]) and called(["z"]) and columns[-1] not in called(["y"])
    plain = [c for c in columns if c.error or not (c.flaw or (c.coded and _names_things(c)))]
    plain = [c for c in plain if len(c.rows_K) != 1]
    usual = [
        c
        for c in plain
        if name_heuristics.client_column_rank(c.name) is None
        and not name_heuristics.name_ends_with_word(c.name, name_heuristics.CIRCUMSTANCES)
    ]
    last = (usual or plain)[-1:]
    by_name = [
        *called([word for word in name_heuristics.TARGETS if word != "y" or not coordinates]),
        *(c for c in reversed(plain) if name_heuristics.name_has_word(c.name, ("target", "label"))),
        *(c for c in reversed(plain) if any(map(_JOINED_TARGET.fullmatch, words[c.name]))),
        *(c for c in called(["class"]) if c in (*plain[:1], *last)),  # elsewhere often that of a ticket
        *(c for c in called(name_heuristics.EVENTS) if c in plain),
        *(c for c in last if name_heuristics.name_has_word(c.name, (*name_heuristics.EVENTS, "class"))),
        *(c for c in called(name_heuristics.RESULTS) if c in plain and len(last[0].rows_K) != 2),
    ]
    lacking = [c for c in columns if c.name in unlabelled]
    ranked = [
        *((c, "the test file lacks it") for c in [*by_name, *lacking[::-1]] if c in lacking),
        *((c, "by its name") for c in by_name),
        *((c, "a guess, as no column has a name") for c in _guess_headerless_target(plain)),
        *((c, LAST) for c in last),
    ]
    if not ranked:
        return None
    column, why = ranked[0]
    unique = isinstance(column.values, CategoricalColumn) and column.flaw and np.median(column.rows_K) == 1
    if unique or len(column.rows_K) < 2:
        cause = column.error or f"It cannot be predicted: {column.flaw}."
        raise DataError(
            f"{column.name!r} seems to be the target ({why}). {cause} Or choose another with --target."
        )
    return column, why


def _guess_headerless_target(columns: Sequence[SurveyedColumn]) -> Sequence[SurveyedColumn]:
    """Return the likeliest target of a table without a header: the last column, unless only a first one has classes."""
    if not columns or not all(is_default_column_name(c.name) for c in columns):
        return []
    labels = [c for c in columns if len(c.rows_K) > 1 and has_classes(c)]
    return labels if len(labels) == 1 and labels[0] in columns[:2] else columns[-1:]


def _names_things(column: SurveyedColumn) -> bool:
    return name_heuristics.name_ends_with_word(
        column.name, (*name_heuristics.IDS, *name_heuristics.CODES)
    ) and not name_heuristics.name_has_word(column.name, ("class", "label"))


def has_classes(y: SurveyedColumn) -> bool:
    """Return whether a target holds class labels, rather than amounts."""
    different = len(y.rows_K)
    if isinstance(y.values, CategoricalColumn) or different == 2:
        return True
    if not y.whole or different > y.rows_K.sum() / 2:
        return False
    if name_heuristics.name_ends_with_word(y.name, name_heuristics.LABELS):
        return different <= MOST_WORDS or y.rows_K.min() >= FEW
    if name_heuristics.name_has_word(y.name, name_heuristics.AMOUNTS):
        return False
    # Classes have rows in similar numbers, while amounts thin out towards their ends.
    even = y.rows_K.min() >= max(FEW, y.rows_K.max() / 3) and np.nanmin(y.value_n) in (0, 1)
    return (different <= 10 and y.rows_K.min() > 1) or (different <= MOST_WORDS and bool(even))


def likeliest_client_column(columns: Sequence[SurveyedColumn]) -> SurveyedColumn | None:
    """Return the column that is likeliest to name clients; None if there is none."""

    def suits(column: SurveyedColumn) -> bool:
        values, rows_K = column.values, column.rows_K
        if isinstance(values, CategoricalColumn):
            named = not {word.lower() for word in values.words} & {"yes", "true"}
        else:
            named = values is not None and values.kind != "boolean" and column.whole
        kept = rows_K[rows_K >= FEW]
        return named and len(kept) >= 2 and kept.sum() >= 0.8 * len(column.value_n)

    ranked = [
        (rank, i)
        for i, c in enumerate(columns)
        if (rank := name_heuristics.client_column_rank(c.name)) is not None and suits(c)
    ]
    return columns[min(ranked)[1]] if ranked else None


def choose_client_column(
    column: SurveyedColumn | None, files: SurveyedColumn | None
) -> SurveyedColumn | None:
    """Return the files as clients, unless they are pieces of one table or a column names the clients better.

    Args:
        column: the column that is likeliest to name clients.
        files: the file of each row.
    """
    if files is None or not isinstance(files.values, CategoricalColumn) or len(files.rows_K) < 2:
        return column
    if name_heuristics.are_table_shards(files.values.words):
        return column
    if column is None:
        return files
    known_n = ~(column.missing_n | files.missing_n)
    pairs = np.unique(np.stack([column.value_n[known_n], files.value_n[known_n]]), axis=1)
    # Such as patients, each of whom is in one hospital's file.
    is_within = len(files.rows_K) < pairs.shape[1] == len(np.unique(pairs[0]))
    return files if is_within else column


def is_target_duplicate(column: SurveyedColumn, y: SurveyedColumn, *, classes: bool) -> bool:
    """Return whether a column is the target in other words, such as "alive" for "survived" or "log_price"."""
    same = classes and len(column.rows_K) == len(y.rows_K)
    related = set(name_heuristics.split_name_words(y.name)) <= set(
        name_heuristics.split_name_words(column.name)
    )
    return (same or related) and determines_target(column, y, classes=classes)


def determines_target(column: SurveyedColumn, y: SurveyedColumn, *, classes: bool) -> bool:
    """Return whether the target follows from a column in every row of a sample."""
    row_m = evenly_sampled_rows(~y.missing_n if classes else ~(y.missing_n | column.missing_n))
    x_m, y_m = np.nan_to_num(column.value_n[row_m], nan=np.inf), y.value_n[row_m]
    different = len(np.unique(x_m))
    if len(row_m) < 4 * FEW or different < 2:
        return False
    if classes:
        pairs = len(set(zip(x_m.tolist(), y_m.tolist(), strict=True)))
        return pairs == different <= len(row_m) / FEW
    step_m = np.diff(y_m[np.lexsort((y_m, x_m))])
    ordered = (step_m >= 0).all() or (step_m <= 0).all()
    return isinstance(column.values, NumericColumn) and bool(ordered) and different >= len(np.unique(y_m))


def find_target_summands(columns: Sequence[SurveyedColumn], y: SurveyedColumn) -> list[SurveyedColumn]:
    """Return the columns of which the target is a weighted sum, as a total is of its parts; [] if it is none."""
    numbers = [c for c in columns if isinstance(c.values, NumericColumn) and not c.missing_n.any()]
    row_m = evenly_sampled_rows(~y.missing_n)
    if not 0 < FEW * len(numbers) < len(row_m):
        return []
    all_mk = np.column_stack([c.value_n[row_m] for c in (*numbers, y)])
    all_mk = (all_mk - all_mk.mean(0)) / np.maximum(all_mk.std(0), 1e-30)
    weight_k = np.linalg.lstsq(all_mk[:, :-1], all_mk[:, -1], rcond=None)[0]
    exact = np.abs(all_mk[:, :-1] @ weight_k - all_mk[:, -1]).max() < 1e-6
    return [c for c, weight in zip(numbers, weight_k, strict=True) if exact and abs(weight) > 1e-6]


def evenly_sampled_rows(used_n: np.ndarray) -> np.ndarray:
    """Return the positions of some of the used rows, evenly spread."""
    row_m = np.flatnonzero(used_n)
    return row_m if len(row_m) <= _SAMPLE else row_m[np.linspace(0, len(row_m) - 1, _SAMPLE).astype(int)]
