"""Sources of rows, and those that declare their types: Parquet files and pandas DataFrames."""

from __future__ import annotations

import io
import itertools
import sys
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from numbers import Real
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar
from urllib.parse import unquote

import numpy as np
import pyarrow as pa

from raysim._core.files.tables.table_errors import ColumnProblem, TableError
from raysim._core.plugin import DataError

if TYPE_CHECKING:
    import pandas as pd
    from pyarrow.parquet import ParquetFile as Reader

FIRST_LINE, NEXT_LINE = 1.0, 2.0  # seconds before the first line of progress, and between lines
_MAGIC = b"PAR1"


class TableSource:
    """A file or DataFrame that rows are read from.

    Args:
        name: for messages.
        names: of the columns.
        is_text: whether the format stores values as text, as CSV does.
        only_by_name: columns that are read only if ``Table`` names them; by default they are not features.
        null_words: for each column, words that were read as missing values but may be names, such as NA.
        unusable: for columns that can be copied but not computed with, the flaw and its cure.
        kind: the format, for people to read.
        categories: columns that the format declares to hold names.
        numbered: whether there is no header, so that the columns are called "column 1" and so on.
    """

    name: str
    names: list[str]
    is_text: ClassVar[bool] = False
    only_by_name: Collection[str] = ()
    null_words: Mapping[str, Sequence[str]] = MappingProxyType({})
    unusable: Mapping[str, tuple[ColumnProblem, str]] = MappingProxyType({})
    kind: str = ""
    categories: Collection[str] = ()
    numbered = False

    @property
    def format_text(self) -> str:
        """The detected format, as text for the user."""
        return self.kind

    def implies(self, name: str) -> bool:
        """Return whether a column can be read although ``names`` may lack it, as in sparse formats."""
        return False

    def verbatim(self) -> TableSource:
        """Return this source without words that mean a missing value."""
        return self

    def read(self, columns: Sequence[str], as_text: Collection[str]) -> pa.Table:
        """Read some columns, those in ``path_to_str`` without parsing numbers."""
        raise NotImplementedError

    def place(self, row: int) -> str:
        """Return the position of a row for messages, such as "line 18"."""
        raise NotImplementedError


def replace_column(table: pa.Table, name: str, values: pa.Array | pa.ChunkedArray) -> pa.Table:
    """Return a table with other values in one column."""
    return table.set_column(table.schema.get_field_index(name), name, values)


class ReadProgress:
    """Print the progress of slow reads to stderr if it is a terminal."""

    def __init__(self) -> None:
        self._next = time.monotonic() + FIRST_LINE

    def __call__(self, text: str) -> None:
        """Print the text unless a line was printed a moment ago."""
        now = time.monotonic()
        if now >= self._next and sys.stderr.isatty():
            self._next = now + NEXT_LINE
            sys.stderr.write(f"{text}\n")
            sys.stderr.flush()


class WatchedFile(io.FileIO):
    """A binary file that reports how much of it has been read."""

    def __init__(self, file: Path, progress: ReadProgress) -> None:
        super().__init__(file)
        self._name, self._size, self._progress = file.name, max(1, file.stat().st_size), progress

    def read(self, size: int | None = -1, /) -> bytes:
        """Read up to ``size`` bytes."""
        self._progress(f"Reading {self._name}: {self.tell() / self._size:.0%} of {self._size / 1e6:,.0f} MB")
        return super().read(-1 if size is None else size)


class ParquetFile(TableSource):
    """A Parquet file. Parent folders named ``column=value`` add constant columns (Hive partitioning).

    Args:
        file: its path.
        progress: receives lines of progress.
        folder: the folder that ``Table.path`` names, if any: folders above it add no columns.
    """

    kind = "Parquet"

    def __init__(self, file: Path, progress: ReadProgress, folder: Path | None = None) -> None:
        self.file, self.name, self._progress = file, str(file), progress
        with self._open_reader() as reader:
            self.names: list[str] = list(reader.schema_arrow.names)
        parents = reversed((file.relative_to(folder) if folder else file).parts[:-1])
        parts = [
            part.partition("=") for part in itertools.takewhile(lambda part: part.find("=") > 0, parents)
        ]
        self._constants = {
            unquote(name): _parse_partition_value(unquote(value)) for name, _, value in reversed(parts)
        }
        self._constants = {name: value for name, value in self._constants.items() if name not in self.names}
        self.names += self._constants
        self.only_by_name = () if folder else tuple(self._constants)

    @contextmanager
    def _open_reader(self) -> Iterator[Reader]:
        from pyarrow import parquet

        with open(self.file, "rb") as file:
            first = file.read(len(_MAGIC))
        if first != _MAGIC:
            what = f"it begins with {first!r}, not {_MAGIC!r}" if first else "it is empty"
            raise DataError(
                f"{self.name} is not a Parquet file: {what}. If it is CSV, rename it to end in .csv; otherwise write "
                "it again with DataFrame.to_parquet."
            )
        try:
            with parquet.ParquetFile(self.file) as reader:
                yield reader
        except (pa.ArrowException, OSError) as error:
            reason = str(error).splitlines()[0].rstrip(".")
            raise DataError(f"{self.name} is damaged: {reason}. Copy or write it again.") from None

    def read(self, columns: Sequence[str], as_text: Collection[str]) -> pa.Table:
        """Read some columns, with the types that the file declares."""
        groups, stored = [], [name for name in columns if name not in self._constants]
        with self._open_reader() as reader:
            for i in range(reader.num_row_groups):
                self._progress(f"Reading {self.file.name}: {i / reader.num_row_groups:.0%}")
                groups.append(reader.read_row_group(i, columns=stored))
            table = pa.concat_tables(groups) if groups else reader.read(columns=stored)
            rows = reader.metadata.num_rows
        for name in columns:
            if name in self._constants:
                value = self._constants[name]
                value = str(value) if name in as_text and value is not None else value
                table = table.append_column(name, pa.array([value]).take(pa.array([0] * rows, pa.int64())))
        return table

    def place(self, row: int) -> str:
        """Return the row's number, counted from 1."""
        return f"row {row + 1}"


def _parse_partition_value(text: str) -> Any:
    """Parse the value in the name of a folder."""
    if text == "__HIVE_DEFAULT_PARTITION__":
        return None
    for kind in (int, float) if text.removeprefix("-").replace(".", "", 1).isdecimal() else ():
        if str(kind(text)) == text:
            return kind(text)
    return {"true": True, "false": False}.get(text.lower(), text)


class FrameSource(TableSource):
    """A pandas DataFrame; named levels of its index count as columns."""

    name = "The DataFrame"

    def __init__(self, frame: pd.DataFrame) -> None:
        self.frame, self.names = frame, [str(name) for name in frame.columns]
        index = {str(name): i for i, name in enumerate(frame.index.names) if name is not None}
        self._levels = {name: i for name, i in index.items() if name not in self.names}
        self.names += self._levels
        self.only_by_name = tuple(self._levels)

    def read(self, columns: Sequence[str], as_text: Collection[str]) -> pa.Table:
        """Read some columns."""
        return pa.table({name: self._column(self.names.index(name)) for name in columns})

    def place(self, row: int) -> str:
        """Return the row's index label."""
        label = self.frame.index[row]
        return f"row {label.item() if isinstance(label, np.generic) else label!r}"

    def _column(self, i: int) -> pa.Array | pa.ChunkedArray:
        if self.names[i] in self._levels:
            column = self.frame.index.get_level_values(self._levels[self.names[i]]).to_series()
        else:
            column = self.frame.iloc[:, i]
        column = column.sparse.to_dense() if hasattr(column, "sparse") else column
        try:
            array = pa.array(column, from_pandas=True)
        except (pa.ArrowException, OverflowError) as error:
            raise self._unreadable_column_error(i, column, error) from None
        kind = array.type.value_type if pa.types.is_dictionary(array.type) else array.type
        if isinstance(kind, pa.BaseExtensionType):  # periods, and the intervals of pandas.cut
            return pa.array(column.map(str, na_action="ignore"), from_pandas=True)
        return array

    def _unreadable_column_error(self, i: int, column: pd.Series, error: Exception) -> DataError:
        """Name the first value that has another type than those before it, or else pyarrow's reason."""
        name = self.names[i]
        values = column.tolist()
        present = [
            (row, values[row], _type_name(values[row])) for row in np.flatnonzero(column.notna()).tolist()
        ]
        _, first, usual = present[0]
        row, odd = next(((row, value) for row, value, kind in present if kind != usual), (None, None))
        if row is None:
            return TableError(
                f"{self.name}, column {name!r}, holds neither text nor 64-bit numbers: {str(error).rstrip('.')}. "
                f"Convert it, for instance with df[{name!r}].astype(float).",
                "Or leave it out of Table.features.",
            )
        return DataError(
            f"{self.name}, {self.place(row)}, column {name!r}: the column mixes types, {odd!r} and {first!r}. "
            f"Correct the value, or convert the column to text: df[{name!r}].astype(str)."
        )


def _type_name(value: Any) -> str:
    return "number" if isinstance(value, Real) and not isinstance(value, bool) else type(value).__name__
