"""Tables whose column types are inferred from their cells. pyarrow parses them; a row-by-row pass locates errors."""

from __future__ import annotations

import copy
import csv
import io
import itertools
import re
import warnings
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv as arrow_csv

from raysim._core.files.tables.decompress_and_decode import BLOCK
from raysim._core.files.tables.dialect import (
    ABOVE,
    COMMENTS,
    CsvFormat,
    Record,
    find_header_row,
    names,
    non_blank_positions,
    row_width_consistency,
)
from raysim._core.files.tables.header_detection import (
    default_column_name,
    is_data_row,
    is_default_column_name,
)
from raysim._core.files.tables.name_matching import normalise_and_casefold
from raysim._core.files.tables.number_parsing import (
    detect_decimal_mark,
    is_number,
    is_number_with_mark,
    parse_number,
)
from raysim._core.files.tables.parquet_and_dataframes import TableSource, replace_column
from raysim._core.plugin import DataError
from raysim._core.warning_categories import DataWarning

MISSING = tuple(arrow_csv.ConvertOptions().null_values)
"""Words that mean a missing value by default."""
SAMPLE = 1000
"""Rows from which the way of writing is detected."""

# Read as missing values, but possibly names: NA is Namibia's country code
_NULL_NAMES = ("NA", "NULL", "null")
_FIRST = 50  # values that show whether a column may hold numbers


class TextTable(TableSource):
    """Rows of cells, perhaps below a header and a title. Subclasses yield the rows, and call ``_find_header``.

    Args:
        form: how it is written, as far as that has been detected.
        sheets: the names of a workbook's visible sheets that have values.
        has_reals: whether the format itself marks some cells as real numbers, which settles the decimal mark.
    """

    is_text = True
    form: CsvFormat
    sheets: Sequence[str] = ()
    has_reals = False
    _unit = "line"

    def _all(self) -> Iterator[Record]:
        """Yield all rows that are not empty, from the top."""
        raise NotImplementedError

    def _find_header(self, at: int | None = None) -> None:
        """Find the header, unless its position is given."""
        records = list(itertools.islice(self._all(), 2 * ABOVE))
        if not records:
            raise DataError(
                f"{self.name} is empty. Write it again, with the names of the columns in the first line."
            )
        if at is None and self._number_columns_if_no_header(records):
            return
        self._above = find_header_row(records, self.form.y) if at is None else at
        self._header, self._columns = records[self._above]
        self._first = records[self._above :]
        self._drop_empty_unnamed_columns()

    def _number_columns_if_no_header(self, records: list[Record]) -> bool:
        """Number the columns if the table has no header, and return whether that is so."""
        y = self.form.y
        if not is_number(y) and any(names(cells, y) for _, cells in records[:ABOVE]):
            return False
        width = row_width_consistency(records)[1]
        start = next((i for i, (_, cells) in enumerate(records) if not _is_title_or_comment(cells, width)), 0)
        line, first = records[start]
        if len(first) != width:
            return False
        below = [cells for _, cells in itertools.islice(self._all(), start + 1, SAMPLE)]
        values = is_data_row(first, below)
        if values and names(first, y):
            warnings.warn(
                f"{self.name}, {self._unit} {line}, is read as the header because it holds {y!r}. If the file has no "
                f"header, write 'column {y}' for the column with that number.",
                DataWarning,
                stacklevel=2,
            )
        if not self._lacks_header(first, values):
            return False
        later = find_header_row(records, "") - start
        if later > 0 and is_data_row(below[later - 1], below[later:]) is False:
            return False  # it is a title with a number, above the header
        self.numbered = True
        self._above = start - 1
        self._header = line - 1
        self._first = records[start:]
        used = width
        if self.form.width not in (width, width + 1) and not any(
            non_blank_positions(cells[width - 1 :]) for _, cells in self._rows()
        ):
            used -= 1  # a separator ends each line
        self._columns = self._default_column_names(used) + [""] * (width - used)
        self._drop_empty_unnamed_columns()
        return True

    def _lacks_header(self, first: Sequence[str], values: bool | None) -> bool:
        """Return whether the first row holds values. If the table leaves it open, the column asked for decides."""
        return not names(first, self.form.y) and (
            is_default_column_name(self.form.y) if values is None else values
        )

    def _default_column_names(self, width: int) -> list[str]:
        """Return the names of columns without a header: those of the training rows, if these are known."""
        form = self.form
        known = [*map(default_column_name, range(form.width or width))]
        if width == len(known) - 1:
            known = [name for name in known if name != normalise_and_casefold(form.predicted)]
        if width != len(known):
            raise DataError(
                f"{self.name} has {width} columns and no header, but the training rows had {form.width}. Give the "
                f"same columns in the same order, with or without {form.predicted}."
            )
        return known

    @property
    def format_text(self) -> str:
        """The format, and where the table begins."""
        start = self._first[0][0]
        header = ", without a header (columns count from 1)" if self.numbered else ""
        return self.kind + header + (f", from {self._unit} {start} on" if start > 1 else "")

    def _drop_empty_unnamed_columns(self) -> None:
        """Leave out columns without name and values, which a separator at the end of each line creates."""
        blank = set(range(len(self._columns))) - non_blank_positions(self._columns)
        for _, cells in self._rows() if blank else ():
            blank -= {i for i in blank if i < len(cells) and cells[i].strip()}
            if not blank:
                break
        self._places = [i for i in range(len(self._columns)) if i not in blank]
        self.names = [self._columns[i] for i in self._places]

    @property
    def is_table(self) -> bool:
        """Whether there are several columns, and most rows have as many cells."""
        return len(self.names) > 1 and row_width_consistency(self._first)[0] >= 0.5

    def verbatim(self) -> TableSource:
        """Return this source without words that mean a missing value."""
        other = copy.copy(self)
        other.form = replace(self.form, missing_words=())
        return other

    def place(self, row: int) -> str:
        """Return the row's line."""
        return f"{self._unit} {next(line for line, _ in itertools.islice(self._rows(), row, None))}"

    def _rows(self) -> Iterator[Record]:
        return itertools.islice(self._all(), self._above + 1, None)

    def _at(self, name: str) -> int:
        return self._places[self.names.index(name)]

    def read(self, columns: Sequence[str], as_text: Collection[str]) -> pa.Table:
        """Read some columns.

        Args:
            columns: their names.
            as_text: columns to read without parsing numbers, so that 007 does not become 7.

        Raises:
            DataError: with the line and column of the first mistake.
        """
        try:
            return self._table(self._rows_to_csv_buffer(self._rows()), columns, as_text)
        except pa.ArrowException as error:
            raise DataError(f"{self.name} cannot be read: {str(error).rstrip('.')}.") from None

    def _rows_to_csv_buffer(self, rows: Iterable[Record]) -> pa.Buffer:
        """Return rows as plain CSV in UTF-8, each as long as the header."""
        text, width = io.StringIO(), len(self._columns)
        writer = csv.writer(text, delimiter=self.form.separator)
        writer.writerows([*cells[:width], *[""] * (width - len(cells))] for _, cells in rows)
        return pa.py_buffer(text.getvalue().encode(errors="replace"))

    def _table(self, content: pa.Buffer, columns: Sequence[str], as_text: Collection[str]) -> pa.Table:
        if not content.size:
            return pa.table({name: pa.array([], pa.string()) for name in columns})
        free = [name for name in columns if name not in as_text]
        sample = [cells for _, cells in itertools.islice(self._rows(), SAMPLE)] if free else []
        cells = lambda name: [row[at] for at in [self._at(name)] for row in sample if at < len(row)]
        stated = (
            self.form.decimal if self.has_reals or (self.form.strict and self.form.decimal == ",") else None
        )
        mark = stated or detect_decimal_mark(map(cells, free))
        table = self._parse_all(content, columns, as_text, mark or self.form.decimal)
        if mark is None:  # later rows may show it, or else the other columns
            others = (cells(name) for name in self.names if name not in columns)
            mark = detect_decimal_mark(_number_like_text_values(table, free).values()) or detect_decimal_mark(
                others if free else ()
            )
            if mark not in (None, self.form.decimal):
                table = self._parse_all(content, columns, as_text, mark)
        if not self.has_reals and mark in (None, self.form.decimal):
            for name in free:
                self._warn_of_thousands_separator(name, table[name], cells(name), proven=mark is not None)
        self.form = replace(self.form, decimal=mark or self.form.decimal)
        for name, words in _number_like_text_values(table, free).items():
            table = replace_column(
                table,
                name,
                self._convert_formatted_numbers(name, table[name], words, proven=mark is not None),
            )
        return self._apply_missing_words(
            table, content, [f.name for f in table.schema if pa.types.is_string(f.type)]
        )

    def _parse_all(
        self, content: pa.Buffer, columns: Sequence[str], as_text: Collection[str], mark: str
    ) -> pa.Table:
        table = self._parse_with_pyarrow(content, columns, as_text, decimal_point=mark)
        if any(pa.types.is_binary(field.type) for field in table.schema):
            raise pa.ArrowInvalid("it holds bytes that are not text")
        # If all cells are quoted, pyarrow reads an empty one as text, and so its whole column.
        words = [f.name for f in table.schema if pa.types.is_string(f.type) and f.name not in as_text]
        quoted = [name for name in words if pc.index(table[name], "").as_py() >= 0]
        if quoted:
            numbers = self._parse_with_pyarrow(
                content, quoted, (), decimal_point=mark, quoted_strings_can_be_null=True
            )
            for name in quoted:
                if not pa.types.is_string(numbers[name].type) and numbers[name].null_count < len(numbers):
                    table = replace_column(table, name, numbers[name])
        return table

    def _parse_with_pyarrow(
        self, content: pa.Buffer, columns: Sequence[str], as_text: Collection[str], **convert: Any
    ) -> pa.Table:
        options = {"strings_can_be_null": True, "quoted_strings_can_be_null": False} | convert
        standard, key = arrow_csv.ConvertOptions(), {name: str(self._at(name)) for name in columns}
        spaced = lambda words: [*words, *(f" {word}" for word in words), *(f"{word} " for word in words)]
        # pyarrow reads from memory: after an error its threads may still read a Python file, which crashes the process.
        return arrow_csv.read_csv(
            pa.BufferReader(content),
            read_options=arrow_csv.ReadOptions(
                block_size=BLOCK, column_names=[*map(str, range(len(self._columns)))]
            ),
            parse_options=arrow_csv.ParseOptions(delimiter=self.form.separator, newlines_in_values=True),
            convert_options=arrow_csv.ConvertOptions(
                include_columns=[*key.values()],
                column_types={key[name]: pa.string() for name in columns if name in as_text},
                true_values=spaced(standard.true_values),
                false_values=spaced(standard.false_values),
                null_values=[*MISSING, *(self.form.missing_words or ())],
                **options,
            ),
        ).rename_columns([*key])

    def _convert_formatted_numbers(
        self, name: str, values: pa.ChunkedArray, words: Sequence[str], proven: bool
    ) -> pa.ChunkedArray:
        """Convert a column of numbers that pyarrow does not read, such as 1,234.5. Others are returned as they are.

        Args:
            name: of the column.
            values: its text.
            words: its different values.
            proven: whether the decimal mark is certain.
        """
        mark, missing = self.form.decimal, {*MISSING, *(self.form.missing_words or ())}
        present = [word for word in words if word.strip() not in missing]
        codes = all(re.fullmatch(r"\s*\d{3}\s\d{3}\s*", word) for word in present)  # such as postcodes
        if codes or not all(is_number_with_mark(word, mark) for word in present):
            return values
        unclear = None if proven or mark == "," else next((word for word in present if "," in word), None)
        if unclear and self.form.separator != ",":
            return values
        if unclear:
            warnings.warn(
                f"{self.name}, column {name!r}: ',' in {unclear!r} is read as a thousands separator. If it is a "
                "decimal comma, write a point.",
                DataWarning,
                stacklevel=2,
            )
        numbers = pa.array([None if word.strip() in missing else parse_number(word, mark) for word in words])
        return pa.chunked_array([numbers]).take(pc.index_in(values, pa.array(words)))  # type: ignore[attr-defined]

    def _apply_missing_words(self, table: pa.Table, content: pa.Buffer, words: Sequence[str]) -> pa.Table:
        """Apply ``CsvFormat.missing_words`` to text columns; by default, remember which words were read as missing."""
        chosen = self.form.missing_words
        lacking = [name for name in words if chosen or table[name].null_count]
        if not lacking:
            return table
        written = self._parse_with_pyarrow(content, lacking, lacking, strings_can_be_null=False)
        for name in lacking:
            if chosen is None:
                nulls = written[name].filter(table[name].is_null()).unique().to_pylist()
                self.null_words = {**self.null_words, name: [word for word in _NULL_NAMES if word in nulls]}
            else:
                text = written[name].to_pandas()
                table = replace_column(
                    table, name, pa.chunked_array([text.where(~text.isin(chosen), None)], pa.string())
                )
        return table

    def _warn_of_thousands_separator(
        self, name: str, values: pa.ChunkedArray, cells: Sequence[str], proven: bool
    ) -> None:
        """Warn if 350.000 is read as 350 although the point may separate thousands."""
        point = self.form.decimal
        grouped = re.compile(rf"\s*[-+]?[1-9]\d{{0,2}}{re.escape(point)}\d{{3}}\s*")
        pointed = [cell for cell in cells if point in cell]
        if not (pa.types.is_floating(values.type) and pointed and all(map(grouped.fullmatch, pointed))):
            return
        value_n = values.to_numpy()
        value_n = value_n[np.isfinite(value_n)]
        # If all numbers of a feature are in thousands, standardising removes the factor.
        matters = (value_n % 1 == 0).any() or normalise_and_casefold(name) == normalise_and_casefold(
            self.form.y
        )
        european = point == "." and self.form.separator == ";" and not proven
        if (matters or european) and (np.abs(value_n) < 1000).all():
            warnings.warn(
                f"{self.name}, column {name!r}: {point!r} in {pointed[0]!r} is read as the decimal point. If it "
                "separates thousands, remove it from the file.",
                DataWarning,
                stacklevel=2,
            )


def _is_title_or_comment(cells: Sequence[str], width: int) -> bool:
    """Return whether a row above a table of this width is a title or a comment."""
    if len(cells) == width:  # spreadsheets fill a title's row with separators
        return width > 2 and non_blank_positions(cells) == {0} and " " in cells[0].strip()
    return len(cells) == 1 or cells[0].startswith(COMMENTS)


def _number_like_text_values(table: pa.Table, names: Iterable[str]) -> dict[str, list[str]]:
    """Return the different values of those text columns whose first values include a number."""
    text = {name: table[name].unique().drop_null() for name in names if pa.types.is_string(table[name].type)}
    return {
        name: words.to_pylist()
        for name, words in text.items()
        if any(map(is_number, words[:_FIRST].to_pylist()))
    }
