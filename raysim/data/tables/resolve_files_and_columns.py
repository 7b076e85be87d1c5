"""The files and columns that the fields of a ``Table`` name."""

from __future__ import annotations

from collections.abc import Collection

from raysim._core.files.path_fields import require_matching_files
from raysim._core.files.tables.dialect import CsvFormat
from raysim._core.files.tables.joined_rows import Rows as Rows, open_table_sources
from raysim._core.files.tables.libsvm_files import unify_feature_columns
from raysim._core.files.tables.name_matching import find_name_index, normalise_spaces_and_accents
from raysim._core.files.tables.parquet_and_dataframes import FrameSource, ReadProgress, TableSource
from raysim._core.interfaces import DataError
from raysim.data.tables.config_field_types import DataFrame, TestFile

_ADVICE = "Give a .csv, .xlsx, .jsonl or .parquet file, or a pattern such as 'sales/*.parquet'."


def open_sources(
    table: str | TestFile | DataFrame, form: CsvFormat, progress: ReadProgress
) -> list[TableSource]:
    """Open the sources of a table, files in alphabetical order.

    Args:
        table: a path or pattern, or a DataFrame.
        form: how files are written, as far as that is known.
        progress: receives lines of progress.

    Raises:
        DataError: there is no such file, or it has an unknown format.
    """
    if isinstance(table, DataFrame):
        return [FrameSource(table.frame)]
    paths = require_matching_files(table.path if isinstance(table, TestFile) else table, _ADVICE)
    # Excel keeps a lock file beside a workbook that is open.
    paths = [path for path in paths if not path.name.startswith("~$")] or paths
    sources = [source for path in paths for source in open_table_sources(path, form, progress)]
    unify_feature_columns(sources)
    return sources


def default_features(
    source: TableSource, others: Collection[str], categories: Collection[str] = ()
) -> list[str]:
    """Return the names of all columns except some, without surrounding white space.

    Args:
        source: has the columns.
        others: columns to leave out.
        categories: names whose spelling is kept.

    Raises:
        DataError: no column is left, or one is the index that pandas writes along with a DataFrame.
    """
    taken = {find_name_index(name, source.names) for name in (*others, *source.only_by_name)}
    names = [name for i, name in enumerate(source.names) if i not in taken]
    if not names:
        raise DataError(f"{source.name} has no column to predict from, only {', '.join(others)}.")
    for name in names:
        if not name.strip() or name.startswith(("__index_level_", "Unnamed: ")):
            raise DataError(
                f"{source.name}, column {source.names.index(name) + 1}, is called {name!r}, like a DataFrame's index. "
                "Write the file with index=False, or name the columns to predict from in Table.features."
            )
    spelled = {find_name_index(name, source.names): name for name in categories}
    distinct = len(set(map(normalise_spaces_and_accents, source.names))) == len(source.names)
    return [
        spelled.get(source.names.index(name), normalise_spaces_and_accents(name) if distinct else name)
        for name in names
    ]
