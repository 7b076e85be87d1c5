"""Reads NumPy archives. Pickled objects are refused, as unpickling can run code."""

from __future__ import annotations

import contextlib
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

from raysim._core.interfaces import DataError


def is_archive(file: Path) -> bool:
    """Return whether a file is named like an archive, and is not hidden."""
    return file.suffix.lower() == ".npz" and not file.name.startswith(".")


def array_byte_sizes(file: Path) -> dict[str, int]:
    """Return the bytes of each array in an archive, by its name."""
    with _open_archive(file) as archive:
        return {entry.filename.removesuffix(".npy"): entry.file_size for entry in archive.zip.infolist()}


def read_archive_arrays(
    file: Path, needed: tuple[str, ...], optional: tuple[str, ...]
) -> dict[str, np.ndarray]:
    """Read some arrays of an archive."""
    with _open_archive(file) as archive:
        missing = [name for name in needed if name not in archive.files]
        if missing:
            contents = ", ".join(archive.files) or "nothing"
            raise DataError(
                f"{file.absolute()} lacks {', '.join(missing)}; it holds {contents}. Rename its arrays."
            )
        return {name: archive[name] for name in (*needed, *optional) if name in archive.files}


@contextlib.contextmanager
def _open_archive(file: Path) -> Iterator[Any]:
    try:
        if not zipfile.is_zipfile(file):
            raise ValueError("no zip file")
        with np.load(file, allow_pickle=False) as archive:
            yield archive
    except (ValueError, OSError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise DataError(
            f"{file.absolute()} is not an .npz archive of plain arrays ({error}). Write it with np.savez, "
            "and text from pandas with .to_numpy(str)."
        ) from error
