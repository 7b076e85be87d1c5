"""One client for each file of a table."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import PurePath

import numpy as np

from raysim._core.files.tables.column_arrays import CategoricalColumn
from raysim._core.files.tables.extensions import BY_CONTENT, TABLES
from raysim._core.files.tables.joined_rows import Rows
from raysim._core.files.tables.name_matching import find_name_index, normalise_spaces_and_accents
from raysim._core.files.tables.parquet_and_dataframes import FrameSource, TableSource

FILE = "file"
"""The value of ``Table.clients`` that stands for the files."""
_ENDINGS = sorted((*TABLES, *BY_CONTENT), key=len, reverse=True)
_SPLIT = re.compile(r"^(train|test)(ing)?[-_. ]+|[-_. ]+(train|test)(ing)?$", re.IGNORECASE)


def is_client_per_file(clients: str | None, first: TableSource) -> bool:
    """Return whether ``Table.clients`` stands for the files. A column of that name comes first."""
    return (
        clients == FILE and not isinstance(first, FrameSource) and find_name_index(FILE, first.names) is None
    )


def clients_by_file(rows: Rows, training: int) -> CategoricalColumn:
    """Return the client of each row, which is named after its file.

    Args:
        rows: of the training files, followed by those of test files.
        training: number of training files. A test file belongs to the client of its name, or to none.
    """
    files = [source.name for source in rows.sources]
    names = client_names(files[:training])
    words = sorted(set(names), key=lambda name: (int(name) if name.isdecimal() else 0, name))
    code = {word: i for i, word in enumerate(words)}
    code_F = [code.get(name, -1) for name in (*names, *client_names(files[training:]))]
    return CategoricalColumn(FILE, np.repeat(code_F, np.diff(rows.start)).astype(np.int64), words)


def client_names(files: Sequence[str]) -> list[str]:
    """Return what tells files apart: "north" for north.csv, north_train.csv and north/train.csv."""
    paths = [(*PurePath(file).parent.parts, _stem_without_split_name(PurePath(file))) for file in files]
    for end, rest in ((0, slice(1, None)), (-1, slice(-1))):
        while min(map(len, paths), default=0) > 1 and len({path[end] for path in paths}) == 1:
            paths = [path[rest] for path in paths]
    return [normalise_spaces_and_accents("/".join(path)) for path in paths]


def _stem_without_split_name(file: PurePath) -> str:
    ending = next((ending for ending in _ENDINGS if file.name.lower().endswith(ending)), file.suffix)
    return _SPLIT.sub("", file.name[: len(file.name) - len(ending)])
