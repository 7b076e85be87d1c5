"""A table as a data set."""

from __future__ import annotations

import json
import os
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Literal

import numpy as np

from raysim._core.common.auto_values import auto
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import matching_paths
from raysim._core.files.tables.extensions import EXCEL
from raysim._core.files.tables.name_matching import find_name_index, warn_of_near_duplicates
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError, Count
from raysim._core.warning_categories import DataWarning
from raysim.data.common.client_attributes import attribute_per_owner
from raysim.data.common.public_encoding import is_run_private
from raysim.data.common.unused_input_warning import LeftOut, record_input_usage
from raysim.data.image_folder import files_below
from raysim.data.tables.config_field_types import (
    DataFrame,
    Encode,
    Missing,
    Source,
    Standardize,
    Target,
    Test,
    TestFile,
)
from raysim.data.tokenizers import AnyTokenizer

if TYPE_CHECKING:
    from raysim._core.files.tables.dialect import CsvFormat
    from raysim._core.files.tables.parquet_and_dataframes import TableSource as RowSource
    from raysim.data.tables.required_columns import Columns


@dataclass(frozen=True)
class Table(Data):
    """A table from files or pandas, with one example per row: predict one column from the others.

    Format, separator, decimal mark, thousands separators, header, titles and empty rows are detected. Without
    a header the columns are called "column 1", "column 2" and so on; libsvm has "label", "feature 1" and so on; nested
    JSON gives names such as "user.age". An ambiguous number, such as 1,200, gives a warning or an error. ARFF's nominal
    attributes are categories. libsvm may have at most 10,000 features and 200 million values, zeros included.

    Words are categories: each that the training rows have becomes a column of zeros and ones, in alphabetical order;
    any other is all zeros. Numbers are standardised. Dates are refused, as only you know what matters about them. With
    ``clients``, the partition ``ByGroup`` makes each value of that column a client. ``result.data_notes``, and
    data_notes.json in the run's folder, record how each column was encoded; ``result.predict`` encodes new rows alike.
    A private run takes categories, classes, means and words from a separate ``test`` table, which must be public.
    A network from ``result.model()`` brings its own encoding, if the columns are the same.

    Words that differ only in stray spaces, or in how their accents are encoded, are one category. R's row names are
    skipped. In JSON, lists of equally many numbers give columns such as "x.0" and "x.1".

    With ``text``, the network reads the tokens of a free text instead, as the model ``TextEncoder`` does.

    Paper: none. Your own data.

    Args:
        path: a file of separated values, JSON, JSON Lines, ARFF or libsvm (also as .gz, .bz2, .xz, .zst, .zip or .tar),
            an .xlsx or .parquet file, a pattern for several files, such as "sales/*.parquet", or a folder of Parquet
            files, where folders such as "store=7" are columns; in Python also a pandas DataFrame.
        y: the column to predict. Words, booleans and up to 100 different integers that repeat are class labels,
            numbered in their order; real numbers are targets, with squared error.
        clients: the column that names the client of each row; or "file" for one client for each file of a pattern such
            as "hospitals/*.csv", named after the file or its folder. None for none.
        features: the columns to predict from; None for all others, of which none may number the rows.
        test: rows for the test: a share of them (of each client's, label by label; each label keeps a training row),
            the name of a column that says train or test, or true for a test, or a path to separate files. Begin it with
            ./ if its ending is unusual, as in "./adult.test". With the default, files of ``path`` such as test.csv, or
            north_test.csv beside north.csv, are the test set.
        categories: columns that hold names although they look like numbers, such as postcodes.
        encode: categories "one-hot", or as "integers" from 1, with 0 for unknown ones, which the model ``Tabular``
            embeds.
        missing: rows with missing values: "refuse" them, "drop" them, or fill numbers with the "mean" or "median" of
            the training rows and make missing words a category. These two drop only rows without a target or client.
        standardize: scale numbers to mean 0 and standard deviation 1 over all training rows ("global") or over those
            of each client ("per client"); "none" keeps them. A run with "per client" cannot predict new rows.
        target: whether y holds "classes" or "numbers", if it could be either; None decides by the values.
        min_rows: leave out clients with fewer rows; None refuses clients with a single one if rows are held out.
        separator: character between the values of a CSV file. The default also detects ";", tabs, "|" and spaces.
        encoding: of the files that are not UTF-8, such as "cp1252" or "utf-16"; also of rows to predict.
        decimal: the decimal mark of numbers in text. With the default, a comma is detected if some number proves it.
        seed: for choosing test rows.
        missing_words: words in a file that mean a missing value, besides empty cells. None stands for NA, NULL,
            N/A and the like; [] for none, for instance if a client or country is called NA.
        standardize_y: train on real numbers in standard deviations from their mean. By default, "if needed", that
            is done if their root mean square is above 4 or their standard deviation below 0.2, unless you train with
            your own loss or function.
            The loss is that of the standardised numbers. Predictions and metrics stay in the column's unit, and by
            default so do weights that you give or get. With true, weights on their own, as in .safetensors,
            predict standardised numbers; the notes have mean and std.
        sheet: of an .xlsx file; None for the one that has the column ``y``.
        text: a column of free text to predict from, in place of ``features``. Several are joined by line breaks, in
            this order. A row without any text counts as missing, and cannot be filled.
        tokenizer: for the text: Pretrained, Words, Characters, Bytes, or an object from transformers or tokenizers.
        length: maximum tokens of a text. Longer ones lose their end; the notes count them.
    """

    reads_table: ClassVar[bool] = True
    carried_encoding: ClassVar[str] = (
        ""  # in a run's copy: the notes that its trained network carries, as JSON
    )

    path: Source
    y: str
    clients: str | None = None
    features: tuple[str, ...] | None = None
    test: Test = 0.2
    categories: tuple[str, ...] = ()
    encode: Encode = "one-hot"
    missing: Missing = "refuse"
    standardize: Standardize = "global"
    target: Target | None = None
    min_rows: Count | None = None
    separator: str = ","
    encoding: str = "utf-8"
    decimal: Literal[".", ","] = "."
    seed: int = 0
    missing_words: tuple[str, ...] | None = None
    standardize_y: bool | Literal["if needed"] = auto("if needed", formerly=False)
    sheet: str | None = None
    text: str | tuple[str, ...] = ()
    tokenizer: AnyTokenizer = None
    length: Count = 128

    def check(self) -> None:
        """Refuse fields that contradict each other, and unknown encodings."""
        if self.features is not None and (not self.features or self.y in self.features):
            what = f"contains {self.y!r}, the column to predict" if self.features else "is empty"
            raise ConfigError(
                f"Table.features {what}. Name the columns to predict from, or leave the field out for all others."
            )
        self._check_text_fields()
        if self.clients is None and (self.min_rows or self.standardize == "per client"):
            field = "min_rows" if self.min_rows else "standardize"
            raise ConfigError(
                f"Table.{field} needs clients. Set Table.clients to the column that names them, or to 'file'."
            )
        if len(self.separator) != 1 or self.separator in '"\n\r' or self.separator == self.decimal == ".":
            raise ConfigError(
                "Table.separator must be a single character other than a quote or the decimal point, got "
                f"{self.separator!r}."
            )
        files = (self.path, self.test.path if isinstance(self.test, TestFile) else None)
        if self.sheet is not None and not any(str(file).lower().endswith((*EXCEL, "*")) for file in files):
            raise ConfigError("Table.sheet is for .xlsx files, but Table.path names none. Leave it out.")
        try:
            "".encode(self.encoding)
        except LookupError:
            raise ConfigError(
                f"Table.encoding is {self.encoding!r}, which is not a text encoding. Use utf-8, utf-16 or cp1252."
            ) from None

    def _check_text_fields(self) -> None:
        if not self._text_columns:
            if self.tokenizer is not None or self.length != Table.length:
                field = "length" if self.tokenizer is None else "tokenizer"
                raise ConfigError(f"Table.{field} is for a text. Name its column in Table.text.")
            return
        if self.tokenizer is None:
            raise ConfigError(
                "Table.text needs a tokenizer. Set Table.tokenizer to Pretrained, with the name of a pretrained "
                "network; or to Words, Characters or Bytes for a network of your own."
            )
        if self.y in self._text_columns:
            raise ConfigError(f"Table.text contains {self.y!r}, the column to predict. Name another column.")
        for field in ("features", "encode", "standardize"):
            if getattr(self, field) != getattr(Table, field):
                raise ConfigError(
                    f"Table.{field} is for numbers and categories, but with Table.text the network reads the text "
                    "alone. Leave one of them out. Other columns can be added to Table.text, and are then read as text."
                )

    @property
    def _text_columns(self) -> tuple[str, ...]:
        return (self.text,) if isinstance(self.text, str) else self.text

    def load(self) -> Dataset:
        """Read the table, choose training and test rows, and encode them."""
        return self._load(checks_files=True)

    def _load(self, checks_files: bool) -> Dataset:
        from raysim.data.tables import encoding  # imports pyarrow, which takes a while
        from raysim.data.tables.identifier_columns import refuse_identifiers
        from raysim.data.tables.public_rows import encode_by_public_rows
        from raysim.data.tables.splits import split

        columns, aside = self._read(checks_files)
        if self.features is None:
            refuse_identifiers(columns)
        rows = split(
            columns,
            self.test if isinstance(self.test, (float, str)) and not columns.tested_n.any() else None,
            missing=self.missing,
            min_rows=self.min_rows,
            per_client=self.standardize == "per client",
            seed=self.seed,
        )
        if is_run_private():
            columns, rows = encode_by_public_rows(self, columns, rows)
        if self.carried_encoding:
            columns, rows = encoding.adopt(
                json.loads(self.carried_encoding), columns, rows, self._text_columns
            )
        if self.tokenizer is None:
            inputs = partial(encoding.encode, columns, rows, self.encode, self.missing, self.standardize)
        else:
            inputs = partial(
                encoding.encode_texts, columns, rows, self._text_columns, self.tokenizer, self.length
            )
        made = encoding.dataset(columns, rows, inputs, self.missing, self.standardize, self.standardize_y)
        if aside:
            made = replace(made, notes={**made.notes, "not trained on": aside})
        return self._record_file_usage(made)

    def _record_file_usage(self, made: Dataset) -> Dataset:
        """Count the files of folders, of which only Parquet files are read."""
        paths = (self.path, self.test.path if isinstance(self.test, TestFile) else None)
        places = [
            place
            for path in paths
            if isinstance(path, str)
            for place in matching_paths(expand_user_path(path))
        ]
        below = {file: file.relative_to(place) for place in places for file in files_below(place)}
        if not below:
            return made
        read = set(map(Path, [*made.notes["files"], *made.notes.get("not trained on", ())]))
        others = {file: inner for file, inner in below.items() if file not in read}
        unread = [
            file
            for file, inner in others.items()
            if file.suffix.lower() != ".md" and not any(part.startswith("_") for part in inner.parts)
        ]
        folders = [str(place) for place in places if any(file.is_relative_to(place) for file in unread)]
        advice = "If they hold rows, save them as Parquet with that ending."
        missed = LeftOut("that do not end in .parquet", len(unread), advice)
        notes = LeftOut("with notes or logs", len(others) - len(unread))
        return record_input_usage(made, ", ".join(folders), "files", len(read), missed, notes)

    def by_owner(self, column: str) -> dict[str, str]:
        """See ``Data``."""
        from raysim._core.files.tables.column_arrays import read_categorical_column
        from raysim._core.files.tables.joined_rows import Rows
        from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
        from raysim.data.tables.one_client_per_file import clients_by_file, is_client_per_file
        from raysim.data.tables.resolve_files_and_columns import open_sources

        if self.clients is None:
            raise ConfigError("the rows have no clients. Set Table.clients to the column that names them.")
        form = replace(self, missing_words=self.missing_words or ())._csv_format()  # NA may be a region
        sources = self._split_train_test_files(open_sources(self.path, form, ReadProgress()), [])[0]
        by_file = is_client_per_file(self.clients, sources[0])
        names = [column] if by_file else list(dict.fromkeys([self.clients, column]))
        rows = Rows(sources, names, as_text=names)
        owners = (
            clients_by_file(rows, len(sources)) if by_file else read_categorical_column(rows, self.clients)
        )
        values = read_categorical_column(rows, column)
        warn_of_near_duplicates(f"Column {values.name!r}", values.words)
        place = lambda row: rows.place(row, column)
        return attribute_per_owner(owners.code_n, owners.words, values.code_n, values.words, place)

    def _csv_format(self) -> CsvFormat:
        from raysim._core.files.tables.dialect import CsvFormat

        empty_rows = self.missing == "drop"
        return CsvFormat(
            self.separator, self.encoding, self.decimal, self.missing_words, empty_rows, self.y, self.sheet
        )

    def _check_test_files(self, sources: Sequence[RowSource], tests: Sequence[RowSource]) -> None:
        """Refuse a file that is given as a column, and test files that are training files too."""
        test, first = self.test, sources[0]
        is_no_column = isinstance(test, str) and find_name_index(test, first.names) is None
        if is_no_column and ("." in str(test) or os.path.isfile(str(test))):
            raise DataError(
                f"{first.name} has no column {test!r}. If that is a file, set Table.test={f'./{test}'!r}."
            )
        shared = {source.name for source in sources} & {source.name for source in tests}
        if shared and isinstance(test, TestFile):
            raise DataError(
                f"{min(shared)} is in both Table.path and Table.test, so its rows would be trained and tested on. Name "
                "other files, or hold out a share of the rows with Table.test=0.2."
            )

    def _split_train_test_files(
        self, sources: list[RowSource], tests: list[RowSource]
    ) -> tuple[list[RowSource], list[RowSource], dict[str, str]]:
        """Return the training and the test files, and the cause for each that the user may expect to train."""
        from raysim.data.tables.exclude_non_training_files import held_out_files

        held = held_out_files([source.name for source in sources])
        if (
            isinstance(self.test, (str, float)) and self.test != Table.test
        ):  # the user has chosen another split
            if isinstance(self.test, float):
                _warn_of_files_by_cause(
                    dict.fromkeys(held, "Table.test is a share of all files"), "trains on"
                )
            return sources, tests, {}
        given = {os.path.abspath(source.name) for source in tests}
        has_target = lambda source: find_name_index(self.y, source.names) is not None
        tests = tests or [
            source for source in sources if held.get(source.name) == "test" and has_target(source)
        ]
        causes = {name: f"it is named as {part} data" for name, part in held.items()}
        causes |= {source.name: "it is part of the test set, by its name" for source in tests}
        aside = {name: causes[name] for name in held if os.path.abspath(name) not in given}
        return [source for source in sources if source.name not in held], tests, aside

    def _read(self, checks_files: bool) -> tuple[Columns, dict[str, str]]:
        """Return the columns of the files that are used, and why each other file of the pattern does not train."""
        from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
        from raysim.data.tables.exclude_non_training_files import POOLED, pooled_or_empty_files
        from raysim.data.tables.one_client_per_file import is_client_per_file
        from raysim.data.tables.resolve_files_and_columns import open_sources

        form = self._csv_format()
        progress = ReadProgress()
        sources = open_sources(self.path, form, progress)
        tests = (
            open_sources(self.test, form, progress) if isinstance(self.test, (TestFile, DataFrame)) else []
        )
        if not checks_files:
            return self._columns(sources, tests), {}
        sources, tests, aside = self._split_train_test_files(sources, tests)
        columns = self._columns(sources, tests)
        aside |= pooled_or_empty_files(columns, len(sources), is_client_per_file(self.clients, sources[0]))
        if POOLED in aside.values():
            columns = self._columns([source for source in sources if aside.get(source.name) != POOLED], tests)
        _warn_of_files_by_cause(aside, "does not train on")
        return columns, aside

    def _columns(self, sources: list[RowSource], tests: list[RowSource]) -> Columns:
        """Read the columns that are needed."""
        from raysim._core.files.tables.column_arrays import (
            CategoricalColumn,
            read_categorical_column,
            read_free_text_columns,
            read_typed_column,
        )
        from raysim._core.files.tables.joined_rows import Rows
        from raysim.data.tables.one_client_per_file import clients_by_file, is_client_per_file
        from raysim.data.tables.required_columns import Columns, read_target_column
        from raysim.data.tables.resolve_files_and_columns import default_features

        self._check_test_files(sources, tests)
        by_file = is_client_per_file(self.clients, sources[0])
        clients = [self.clients] if self.clients and not by_file else []
        others = [name for name in (self.y, *clients, self.test) if isinstance(name, str)]
        names = (
            ()
            if self._text_columns
            else self.features or default_features(sources[0], others, self.categories)
        )
        needed = list(dict.fromkeys([*others, *names, *self.categories]))
        rows = Rows([*sources, *tests], needed, as_text=[*self.categories, *clients], optional=clients)
        columns = Columns(
            rows,
            np.arange(len(rows)) >= rows.start[len(sources)],
            [
                read_categorical_column(rows, name)
                if name in self.categories
                else read_typed_column(rows, name)
                for name in names
            ],
            read_categorical_column(rows, self.y)
            if self.y in self.categories
            else read_target_column(rows, self.y, self.target),
            clients_by_file(rows, len(sources))
            if by_file
            else read_categorical_column(rows, *clients)
            if clients
            else None,
            read_free_text_columns(rows.sources, self._text_columns) if self._text_columns else None,
        )
        for column in (columns.clients, columns.y, *columns.features):
            if isinstance(column, CategoricalColumn):
                warn_of_near_duplicates(f"Column {column.name!r}", column.words)
        return columns


def load_every_file(table: Table) -> Dataset:
    """Load a table so that all files of its pattern train, as in the runs of releases up to 0.6."""
    return table._load(checks_files=False)


def _warn_of_files_by_cause(causes: dict[str, str], verb: str) -> None:
    for cause in dict.fromkeys(causes.values()):
        first, *others = (name for name in causes if causes[name] == cause)
        named = ", ".join(others[:5]) + (f" and {len(others) - 5:,} more" if len(others) > 5 else "")
        also = f" The same holds for {named}." if others else ""
        warnings.warn(f"The experiment {verb} {first}: {cause}.{also}", DataWarning, stacklevel=2)
