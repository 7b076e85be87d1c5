"""Tell structured files from prose."""

from __future__ import annotations

import warnings
from pathlib import Path

from raysim._core.files.tables.csv_files import CsvFile
from raysim._core.files.tables.dialect import CsvFormat, share_of_numbers
from raysim._core.files.tables.format_detection import detect_format, read_file_head
from raysim._core.files.tables.parquet_and_dataframes import ReadProgress
from raysim._core.plugin import DataError

NO_TABLES = ("XML", "a list of numbers")
"""The structures that no reader of tables takes."""


def detect_file_structure(file: Path) -> str | None:
    """Return what a file of text is by its beginning, such as "JSON Lines" or "a table".

    Returns:
        None for prose, and for a file that cannot be read as text.
    """
    progress = ReadProgress()
    try:
        text = read_file_head(file, progress)
        if found := detect_format(text):
            return found
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # they concern those who read it as a table
            if CsvFile(file, CsvFormat(), progress).has_tabular_values:
                return "a table"
    except DataError:
        return None
    words = text.replace(",", " ").split()[:5000]
    return "a list of numbers" if len(words) > 10 and share_of_numbers([(1, words)]) > 0.8 else None
