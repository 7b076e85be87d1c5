"""Excel workbooks."""

from __future__ import annotations

import datetime
import itertools
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from raysim._core.files.tables.column_type_inference import TextTable
from raysim._core.files.tables.dialect import ABOVE, CsvFormat, Record, names
from raysim._core.files.tables.name_matching import find_name_index
from raysim._core.files.tables.number_parsing import EXACT
from raysim._core.files.tables.table_errors import ColumnProblem, TableError
from raysim._core.plugin import DataError


@dataclass
class _Sheet:
    """The cells of a sheet as text.

    Args:
        records: its rows that are not empty.
        formulas: row and position of each formula.
        has_reals: whether some cell is a number with a fraction.
    """

    records: list[Record] = field(default_factory=list)
    formulas: list[tuple[int, int]] = field(default_factory=list)
    has_reals: bool = False


class Workbook(TextTable):
    """One sheet of an .xlsx file. Formulas give the values that the spreadsheet stored for them.

    Args:
        file: its path.
        form: names the sheet, or a column by which it is recognised.
    """

    kind = "Excel workbook"
    _unit = "row"

    def __init__(self, file: Path, form: CsvFormat) -> None:
        self.file, self.name = file, str(file)
        self.form = replace(
            form, separator=",", encoding="utf-8", decimal=form.decimal if form.strict else "."
        )
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # openpyxl warns of styles and extensions that it skips
                sheet, uncomputed = self._load()
        except (DataError, ImportError, MemoryError):
            raise
        except (
            Exception
        ) as error:  # openpyxl lets the errors of zipfile, XML parsers and its own code through
            raise DataError(
                f"{file} cannot be read as an Excel workbook: {self._explain_open_error(error)}"
            ) from None
        width = max((len(cells) for _, cells in sheet.records), default=0)
        for _, cells in sheet.records:
            cells += [""] * (width - len(cells))
        self._records, self.has_reals = sheet.records, sheet.has_reals
        self._find_header()
        cure = "Open the workbook in a spreadsheet program and save it"
        self.unusable = {
            self._columns[at]: (ColumnProblem("the formula has no stored value", f"row {row}"), cure)
            for row, at in reversed(uncomputed)
            if row > self._header
        }

    def _all(self) -> Iterator[Record]:
        return iter(self._records)

    def _explain_open_error(self, error: Exception) -> str:
        with open(self.file, "rb") as file:
            first = file.read(2)
        if first == b"PK":
            return f"{str(error).rstrip('.')}. Copy or save it again."
        if first == b"\xd0\xcf":
            return "it has a password, or the old format .xls. Save it as .xlsx without a password."
        return (
            "it is none. If it is CSV, rename it to end in .csv." if first else "it is empty. Save it again."
        )

    def _load(self) -> tuple[_Sheet, list[tuple[int, int]]]:
        """Return the chosen sheet, and row and position of the formulas that were never computed."""
        import openpyxl  # imported late: most tables do not need it

        with open(self.file, "rb") as file:
            book = openpyxl.load_workbook(file, read_only=True, keep_links=False)
            title = self._choose_sheet(book.worksheets)
            if title is None:
                return _Sheet(), []
            self.form = replace(self.form, sheet=title)
            self.name += f", sheet {title!r}" if len(book.worksheets) > 1 else ""
            sheet = self._read_sheet_cells(book[title])
            if not sheet.formulas:
                return sheet, []
            values = self._read_sheet_cells(
                openpyxl.load_workbook(file, read_only=True, data_only=True)[title], sheet.formulas
            )
        return values, values.formulas

    def _choose_sheet(self, sheets: list[Any]) -> str | None:
        """Return the title of the sheet to read; None if all are empty."""
        titles, y = [sheet.title for sheet in sheets], self.form.y
        tops = {
            s.title: self._read_sheet_cells(s, most=2 * ABOVE).records
            for s in sheets
            if s.sheet_state == "visible"
        }
        self.sheets = [title for title, top in tops.items() if top]
        if self.form.sheet is not None:
            at = find_name_index(self.form.sheet, titles)
            if at is None:
                raise DataError(
                    f"{self.name} has no sheet {self.form.sheet!r}, but {', '.join(map(repr, titles))}."
                )
            return titles[at]
        size = lambda title: sum(len(cells) for _, cells in tops[title])
        # Notes may explain the column, in a list with one line for each.
        heads = lambda title: [cells for _, cells in tops[title][:ABOVE] if names(cells, y)][:1]
        naming = [title for title in self.sheets if heads(title)]
        widest = max((len(heads(title)[0]) for title in naming), default=0)
        naming = [title for title in naming if len(heads(title)[0]) > min(2, widest - 1)]
        if len(naming) > 1:
            raise TableError(
                f"{self.name} has the column {y!r} in the sheets {', '.join(map(repr, naming))}. Save the one that you "
                "mean as a file of its own.",
                "Or name it in Table.sheet.",
            )
        return max(naming or self.sheets, key=size, default=None)

    def _read_sheet_cells(
        self, sheet: Any, formulas: list[tuple[int, int]] | None = None, most: int | None = None
    ) -> _Sheet:
        """Read a sheet, or its first rows.

        Args:
            sheet: of openpyxl.
            formulas: where formulas are, if the sheet has their values; the result lists those without one.
            most: number of rows that are enough.
        """
        sheet.reset_dimensions()  # some programs write a wrong size
        read, computed = _Sheet(), set(formulas or ())

        def rows() -> Iterator[Record]:
            for line, row in enumerate(sheet.iter_rows(), 1):
                cells = [self._text(cell, read) for cell in row]
                for at, cell in enumerate(row):
                    lacks = (line, at) in computed and cell.value is None and cell.data_type == "n"
                    if cell.data_type == "f" or lacks:
                        read.formulas.append((line, at))
                        cells[at] = "="
                while cells and not cells[-1].strip():
                    cells.pop()
                if cells:
                    yield line, cells

        read.records = list(itertools.islice(rows(), most))
        return read

    def _text(self, cell: Any, sheet: _Sheet) -> str:
        value = cell.value
        if value is None or isinstance(value, (str, bool)):
            return "" if value is None else str(value)
        if isinstance(value, datetime.timedelta):
            minutes, seconds = divmod(value.total_seconds(), 60)
            return f"{minutes // 60:.0f}:{minutes % 60:02.0f}:{seconds:06.3f}".removesuffix(".000")
        if not isinstance(value, (int, float)):
            return str(value)
        if abs(value) >= EXACT:
            return repr(float(value)).upper().replace(".", self.form.decimal)
        if value == int(value):
            padded = not cell.number_format.strip("0")  # the format 00000 shows 123 as 00123
            return str(int(value)).zfill(len(cell.number_format) if padded else 0)
        sheet.has_reals = True
        return repr(value).replace(".", self.form.decimal)
