"""Columns of a table as arrays: numbers, words by code, or free texts. Other columns are refused."""

from __future__ import annotations

import re
import warnings
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from raysim._core.files.tables.joined_rows import Rows
from raysim._core.files.tables.name_matching import normalise_spaces_and_accents
from raysim._core.files.tables.number_parsing import (
    DIGITS,
    digits_of_rounded_integer,
    is_number,
    is_number_with_mark,
    parse_number,
    strip_float_suffix,
)
from raysim._core.files.tables.parquet_and_dataframes import TableSource
from raysim._core.files.tables.table_errors import DATES, ColumnProblem, TableError, TableWarning
from raysim._core.plugin import DataError
from raysim._core.warning_categories import DataWarning

_LARGEST = float(np.finfo(np.float32).max)
_ERROR = re.compile(r"#[A-ZÄÖÜ¡¿][A-ZÄÖÜ/0_ ]*[!?]|#N/?[AVD]|#{3,}|Err:\d{3}")  # #DIV/0!, #NAME?, #WERT!
_SHOWN = re.compile(r"\d[.,](\d{4,5}E\+\d+|\d+E\+(1[5-9]|[23]\d))")  # by spreadsheets, for long integers
_MONTH = r"(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?"
_NAMED_DATE = re.compile(rf"(\d\d?[-. ]+{_MONTH}|{_MONTH} \d\d?)[-, ]+\d\d(\d\d)?\b.*", re.IGNORECASE)
_AMOUNT = re.compile(r"[-+]?\d[\d., ]*?\s?([^\d\s.,+-][^\d]{0,11})|\d{3} \d{3}")  # 5 kg, 120 000
_NUMBER = r"^\s*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?\s*$"
_SIGNS = r"^\s*[-+]?(\d[\d.]*,\d[\d.,]*|[$€£¥]\s*[-+]?\d[\d.,]*|\d[\d.,]*\s*[%$€£¥])\s*$"  # "1,200.50", "$5", "5 %"
_DATE = r"^\s*\d{1,4}[-/.]\d{1,2}[-/.]\d{1,4}([ T].*)?$"


@dataclass(frozen=True)
class NumericColumn:
    """A column of numbers.

    Args:
        name: of the column.
        value_n: float64, NaN for missing values.
        kind: reals, integers, or booleans as 0 and 1.
    """

    name: str
    value_n: np.ndarray
    kind: Literal["real", "whole", "boolean"]

    @property
    def missing_n(self) -> np.ndarray:
        """Mask of missing values."""
        return np.isnan(self.value_n)


@dataclass(frozen=True)
class CategoricalColumn:
    """A column of words.

    Args:
        name: of the column.
        code_n: position in ``words``, int64; -1 for missing values.
        words: in alphabetical order, or by size if all are integers.
        spellings: of words with several spellings, for instance with a space at the end.
    """

    name: str
    code_n: np.ndarray
    words: list[str]
    spellings: Mapping[str, list[str]] = field(default_factory=dict)

    @property
    def note(self) -> dict[str, Any]:
        """The column's entry in ``Dataset.notes``."""
        return {"column": self.name} | ({"one word": dict(self.spellings)} if self.spellings else {})

    @property
    def missing_n(self) -> np.ndarray:
        """Mask of missing values."""
        return self.code_n < 0

    def first_row(self, word: str) -> int:
        """Return the first row that has a word."""
        return int((self.code_n == self.words.index(word)).argmax())


@dataclass(frozen=True)
class FreeTextColumn:
    """Free text, from one column or several.

    Args:
        name: of the first column.
        text_n: objects of the type str; "" for missing values.
    """

    name: str
    text_n: np.ndarray

    @property
    def missing_n(self) -> np.ndarray:
        """Mask of missing values."""
        return self.text_n == ""


def read_free_text_columns(sources: Sequence[TableSource], names: Sequence[str]) -> FreeTextColumn:
    """Read columns as they are written, so that "None" is a text too. Those of a row are joined by line breaks.

    Raises:
        DataError: a column is missing, or holds lists.
    """
    rows, columns = Rows([source.verbatim() for source in sources], names, as_text=names), []
    for name in names:
        rows.require_usable_column(name)
        values = rows.table[name]
        if pa.types.is_floating(values.type):  # as pandas reads a column without values
            values = pa.array(values.to_numpy(), from_pandas=True)
        try:
            columns.append(values.cast(pa.large_string()).to_pylist())
        except pa.ArrowException:
            raise DataError(
                f"{rows.name}, column {name!r}, holds values of type {values.type}. Write one text in each row."
            ) from None
    joined = ["\n".join(cell for cell in row if cell and cell.strip()) for row in zip(*columns, strict=True)]
    return FreeTextColumn(names[0], np.array(joined, object))


def read_typed_column(rows: Rows, name: str) -> NumericColumn | CategoricalColumn:
    """Return a column as numbers or words, by its values.

    Raises:
        DataError: it holds dates, lists, no values, or a mix of numbers and words; with the first such row.
    """
    if rows.is_category(name):
        return read_categorical_column(rows, name)
    rows.require_usable_column(name)
    values = rows.table[name]
    if pa.types.is_temporal(values.type) and values.null_count < len(values):
        row = pc.index(values.is_valid(), True).as_py()
        raise _date_column_error(rows, name, row, values[row])
    kind = _arrow_number_kind(values.type)
    if kind is None:
        words = _encode_categories(rows, name)
        _reject_false_categories(rows, words)
        _warn_of_number_like_words(rows, words)
        return words
    if pa.types.is_boolean(values.type):
        values = values.cast(pa.int8())
    numbers = NumericColumn(name, values.cast(pa.float64(), safe=False).to_numpy(), kind)
    if numbers.missing_n.all():
        raise _empty_column_error(rows, name)
    too_large_n = np.abs(numbers.value_n) > _LARGEST
    if too_large_n.any():
        row = int(too_large_n.argmax())
        summary = f"{numbers.value_n[row]:g} is too large for single precision"
        raise TableError(
            f"{rows.place(row, name)}: {summary}. Correct it.",
            "Or leave it empty and set Table.missing.",
            ColumnProblem(summary, rows.position(row)),
        )
    return numbers


def read_categorical_column(rows: Rows, name: str) -> CategoricalColumn:
    """Return a column of any type as words.

    Raises:
        DataError: it holds lists, no values, or identifiers that were rounded to floats.
    """
    rows.require_usable_column(name)
    column = _encode_categories(rows, name)
    _check_float_rounded_ids(rows, column)
    return column


def _encode_categories(rows: Rows, name: str) -> CategoricalColumn:
    values = rows.table[name]
    if pa.types.is_floating(values.type):
        values = pa.chunked_array([pa.array(values.to_numpy(), from_pandas=True)])  # makes NaN null
    if values.null_count == len(values):
        raise _empty_column_error(rows, name)
    try:
        text = values.cast(pa.string())
    except pa.ArrowException:
        row = pc.index(values.is_valid(), True).as_py()
        summary = f"values of type {values.type} are neither numbers nor words"
        raise TableError(
            f"{rows.place(row, name)}: {summary}. Split the column into several.",
            "Or leave it out of Table.features.",
            ColumnProblem(summary, rows.position(row), has_amounts=True),
        ) from None
    coded = text.combine_chunks().dictionary_encode()
    written = coded.dictionary.to_pylist()
    spellings = defaultdict(list)
    clean = {word: normalise_spaces_and_accents(word) for word in written}
    known = set(clean.values())
    for word, own in clean.items():
        clean[word] = strip_float_suffix(own) if strip_float_suffix(own) in known else own
        spellings[clean[word]].append(word)
    blank = spellings.pop("", [])
    if not spellings:
        raise _empty_column_error(rows, name)
    several = {word: sorted(ways) for word, ways in spellings.items() if len(ways) > 1}
    # Without several spellings, words are sorted as they are written: released versions numbered them so.
    key = (lambda word: word) if several else (lambda word: spellings[word][0])
    integers = all(word.removeprefix("-").isdecimal() for word in spellings)
    ordered = sorted(spellings, key=lambda word: (int(word) if integers else 0, key(word)))
    place = {word: i for i, word in enumerate(ordered)} | ({"": -1} if blank else {})
    rank = np.array([*(place[clean[word]] for word in written), -1])
    return CategoricalColumn(name, rank[coded.indices.fill_null(-1).to_numpy()], ordered, several)


def _arrow_number_kind(kind: pa.DataType) -> Literal["real", "whole", "boolean"] | None:
    """Return which numbers an Arrow type holds: real, whole or boolean. Return None for text."""
    if pa.types.is_boolean(kind):
        return "boolean"
    if pa.types.is_integer(kind):
        return "whole"
    return "real" if pa.types.is_floating(kind) or pa.types.is_decimal(kind) else None


def _check_float_rounded_ids(rows: Rows, column: CategoricalColumn) -> None:
    """Refuse long integers that were stored as floats, if that splits or merges them; warn if it may."""
    words, types = column.words, rows.types[column.name]
    digits = {word: length for word in words if (length := digits_of_rounded_integer(word))}
    lengths, rounded = set(digits.values()), [*digits]
    harms = any(len(word) in lengths and word.isdecimal() for word in words) or any(
        map(_SHOWN.fullmatch, rounded)
    )
    if pa.float32() in types:
        rounded = [
            word
            for word in words
            if is_number_with_mark(word, ".") and abs(parse_number(word, ".")) > 1 << 24
        ]
        harms = len(types) > 1
    long = [word for word in words if len(word) > DIGITS and word.isdecimal()]
    if not rounded and len(long) > 2 and not any(word[DIGITS:].strip("0") for word in long):
        rounded = long  # a spreadsheet has put zeros in place of the last digits
    if not rounded:
        return
    row = column.first_row(rounded[0])
    place = rows.place(row, column.name)
    said = f"{rounded[0]!r} was stored as a float, which drops the last digits of long identifiers"
    cure = "Export the column again from its source, as text."
    if harms:
        summary = f"{said}, so it does not say which one it was"
        raise TableError(f"{place}: {summary}. {cure}", flaw=ColumnProblem(summary, rows.position(row)))
    warnings.warn(f"{place}: {said}, so different ones may count as one. {cure}", DataWarning, stacklevel=3)


def _reject_false_categories(rows: Rows, column: CategoricalColumn) -> None:
    """Refuse words that are dates, formatted numbers, or numbers mixed with other words, unless named as categories."""
    matches, text = pc.match_substring_regex, pa.array(column.words)  # type: ignore[attr-defined]  # made at import
    like = lambda pattern: matches(text, pattern).to_numpy(zero_copy_only=False)
    plain_k, signs_k, date_k = like(_NUMBER), like(_SIGNS), like(_DATE)
    number_k = plain_k | signs_k
    first_row = lambda which_k: int(np.isin(column.code_n, np.flatnonzero(which_k)).argmax())
    if 2 * date_k.sum() > len(date_k):
        row = first_row(date_k)
        raise _date_column_error(rows, column.name, row, column.words[column.code_n[row]])
    if not number_k.any():
        return
    number_k |= np.array([is_number(word) for word in column.words])
    is_text, frame = rows.sources[0].is_text, f"df[{column.name!r}]"
    advice, field = "Correct it", ""
    if plain_k.all() and is_text:
        row = first_row(like(r"\.") if like(r"\.").any() else plain_k)
        what, advice = "a number with another decimal mark than the table's", "Use one mark for all numbers"
    elif plain_k.all():
        row, what = first_row(plain_k), "a number stored as text, like all values of this column"
        advice = f"Convert them with {frame} = {frame}.astype(float)"
    elif number_k.all():
        row, what = (
            first_row(~plain_k),
            "a number with a sign, or with a comma or space whose meaning is unclear",
        )
        advice = f"Convert them, for decimal commas with {frame}.str.replace(',', '.').astype(float)"
        if is_text:
            advice = (
                "Write numbers with a decimal point, without thousands separators, currency and percent signs"
            )
            field = "set Table.decimal=',' for decimal commas, or "
    elif 2 * number_k.sum() < len(number_k):
        row, what = first_row(number_k), "a number among words"
    else:
        row = first_row(~number_k)
        what, advice = explain_non_numeric_cell(column.words[column.code_n[row]], row)
        if is_text and (~number_k).sum() == 1:
            field = "add it to Table.missing_words if it means a missing value, or "
    word = column.words[column.code_n[row]]
    summary = f"{word[:80]!r} is {what}"
    raise TableError(
        f"{rows.place(row, column.name)}: {summary}. {advice}.",
        f"Or {field}add the column to Table.categories if its values are names.",
        ColumnProblem(summary, rows.position(row), has_amounts=not _ERROR.fullmatch(word)),
    )


def explain_non_numeric_cell(word: str, row: int) -> tuple[str, str]:
    """Return what a word among numbers is, and what to do about it."""
    if _ERROR.fullmatch(word):
        return "a spreadsheet's error", "Correct the formula, or empty the cell"
    if is_number(word):
        return (
            "a number whose comma, point or space is unclear",
            "Write a decimal point and no thousands separator",
        )
    if _AMOUNT.fullmatch(word) or re.fullmatch(_SIGNS, word):
        return "a number with a unit or other text", "Write the number alone"
    return "a word among numbers", "Correct it" + ("" if row else ", or delete the row if it holds units")


def _warn_of_number_like_words(rows: Rows, column: CategoricalColumn) -> None:
    """Warn of words that become categories although they are probably amounts, dates or errors."""
    words, error = column.words, next(filter(_ERROR.fullmatch, column.words), None)
    if error:
        what = "a spreadsheet's error, but counts as a word. Correct the formula, or empty the cell"
        flaw = None
    elif all(map(_NAMED_DATE.fullmatch, words)):
        what = "a date, but each counts as a word of its own. Replace dates by numbers, such as days since an event"
        flaw = DATES
    elif len(words) > 2 and len({match and match[1] for match in map(_AMOUNT.fullmatch, words)}) == 1:
        if not all(map(_AMOUNT.fullmatch, words)):
            return
        what = "a number with a unit or spaces, but each value counts as a word of its own. Write the numbers alone"
        position = rows.position(column.first_row(words[0]))
        flaw = ColumnProblem(f"{words[0]!r} is a number with a unit or spaces", position, has_amounts=True)
    else:
        return
    word = error or words[0]
    message = f"{rows.place(column.first_row(word), column.name)}: {word!r} is {what}."
    field_advice = "Or add the column to Table.categories if its values are names."
    warnings.warn(TableWarning(message, field_advice, flaw), stacklevel=3)


def _date_column_error(rows: Rows, name: str, row: int, value: object) -> DataError:
    return TableError(
        f"{rows.place(row, name)}: {str(value)!r} is a date or time, which networks cannot read. Replace it by a "
        "number (days since an event) or a word (the weekday).",
        "Or leave the column out of Table.features; if it is not a date, add it to Table.categories.",
        DATES,
    )


def _empty_column_error(rows: Rows, name: str) -> DataError:
    return TableError(
        f"{rows.name}, column {name!r}, has no value in any row. Fill it in.",
        "Or list the other columns in Table.features.",
        ColumnProblem("has no value in any row"),
    )
