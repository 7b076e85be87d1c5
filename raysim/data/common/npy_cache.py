"""Local .npy copies of arrays behind URLs or in Parquet, Arrow and Zarr files, made once on each machine.

Parquet and Zarr files can only be read hundreds of rows at a time; .npy files row by row.
"""

from __future__ import annotations

import hashlib
import os
import platform
import secrets
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from raysim._core.files.fsspec_storage import (
    open_file_system,
    reason,
    storage_error_advice,
    storage_options_for_url,
    with_retries,
)
from raysim._core.files.locks import lock_file
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data.common.arrow_columns import arrow_column_to_array
from raysim.data.common.convert_to_numpy import NUMBERS

ROWS = 256  # examples to read at once, or more if they are small
_PIECE = 1 << 20  # bytes to read at once
_FORMATS = {".parquet": "parquet", ".pq": "parquet", ".arrow": "ipc", ".feather": "ipc"}

Name = str | tuple[str, ...]

FOLDER = "RAYSIM_DATA_CACHE"
"""Environment variable for the folder of copies; the default is ~/.cache/raysim/data."""


@dataclass(frozen=True)
class PlainCopy:
    """A copy of an array as an .npy file, made on the machine that calls this object.

    Args:
        source: path or URL of the file.
        name: name of the array or column in the file, or names of several columns; empty if it holds only one.
    """

    source: str
    name: Name = ""

    def __call__(self) -> Path:
        """Return the copy's path. Make the copy if it is missing or the source has changed.

        Raises:
            DataError: this machine cannot read the source, or its disk is full.
        """
        folder = Path(os.environ.get(FOLDER) or Path.home() / ".cache" / "raysim" / "data")
        try:
            file = folder / f"{self._version()}.npy"
            if not file.exists():
                folder.mkdir(parents=True, exist_ok=True)
                with open(folder / f"{file.stem}.lock", "w") as lock:
                    is_locked = lock_file(lock.fileno(), wait=True)
                    if not file.exists():
                        self._make(file, is_locked)
        except OSError as error:
            raise DataError(
                f"{self.source} cannot be copied to {folder} on {platform.node()}: {error}. "
                f"{storage_error_advice(error)} Set the "
                f"environment variable {FOLDER} to use another folder for copies."
            ) from None
        return file

    def _version(self) -> str:
        """Return a hash of the array's name and the source's current version."""
        fs, root = open_file_system(self.source)
        files = with_retries(lambda: [root] if fs.isfile(root) else sorted(fs.find(root)))
        if not files:
            raise DataError(f"{platform.node()} finds nothing at {self.source}.")
        facts = [
            self.source,
            str(self.name),
            *(with_retries(lambda file=file: fs.ukey(file)) for file in files),
        ]
        return hashlib.sha256("\n".join(facts).encode()).hexdigest()[:32]

    def _make(self, file: Path, is_locked: bool) -> None:
        """Write the copy atomically."""
        # Without a lock several processes may write at once. With one, a fixed name replaces what a kill has left.
        part = file.with_suffix(".part" if is_locked else f".{secrets.token_hex(4)}.part")
        try:
            if self.source.lower().endswith(".npy"):
                fs, root = open_file_system(self.source)
                _require_disk_space(file.parent, fs.size(root) or 0)
                with_retries(lambda: fs.get_file(root, str(part)))
            else:
                _write_npy(part, _open_array(self.source, self.name))
            if not file.exists():  # another process may be reading its own copy by now
                part.replace(file)
        finally:
            part.unlink(missing_ok=True)


def _write_npy(file: Path, array: _StoredArray) -> None:
    _require_disk_space(file.parent, int(np.prod(array.shape, dtype=np.int64)) * array.dtype.itemsize)
    header = {"descr": array.dtype.str, "fortran_order": False, "shape": array.shape}
    with open(file, "wb") as out:
        np.lib.format.write_array_header_2_0(out, header)
        for piece in array.pieces:
            out.write(np.ascontiguousarray(piece, array.dtype).data)


def _require_disk_space(folder: Path, size: int) -> None:
    free = shutil.disk_usage(folder).free
    if size > free:
        raise OSError(f"it needs {size / 1e9:,.1f} GB, but only {free / 1e9:,.1f} GB are free")


class _StoredArray(NamedTuple):
    """An array in a file; ``pieces`` yields its examples, some at a time."""

    shape: tuple[int, ...]
    dtype: np.dtype
    pieces: Iterable[np.ndarray]


def _open_array(source: str, name: Name) -> _StoredArray:
    """Open the array ``name`` of a file or folder, in the format given by its extension.

    Raises:
        DataError: the array does not exist, or does not hold numbers.
    """
    ending = "." + source.rstrip("/").rpartition(".")[2].lower()
    try:
        if ending == ".zarr":
            return _open_zarr_array(source, name)
        if ending in _FORMATS:
            return _open_table_as_array(source, name, _FORMATS[ending])
    except (ConfigError, DataError):
        raise
    except Exception as error:  # zarr, pyarrow and storage raise many types
        raise DataError(f"{source} cannot be read: {reason(error)}.") from None
    raise DataError(
        f"{source} has an unknown format. Data can stay on disk as .npy, .zarr, {', '.join(_FORMATS)}."
    )


def _open_zarr_array(source: str, name: Name) -> _StoredArray:
    try:
        import zarr
    except ImportError:
        raise ConfigError("Zarr files need another package: pip install zarr") from None
    stored: Any = zarr.open(source, mode="r", storage_options=storage_options_for_url(source) or None)
    if hasattr(stored, "array_keys"):
        stored = stored[_choose_array_name(source, name, sorted(stored.array_keys()))]
    if stored.ndim == 0 or stored.dtype.kind not in NUMBERS:
        raise DataError(f"{source} holds {stored.dtype} of shape {stored.shape}, not examples of numbers.")
    each = max(1, stored.chunks[0])
    return _StoredArray(
        stored.shape, stored.dtype, (stored[a : a + each] for a in range(0, stored.shape[0], each))
    )


def _open_table_as_array(source: str, name: Name, kind: str) -> _StoredArray:
    import pyarrow.dataset

    fs, root = open_file_system(source)
    table = pyarrow.dataset.dataset(root, format=kind, filesystem=fs)
    names = [
        _choose_array_name(source, n, table.schema.names) for n in ([name] if isinstance(name, str) else name)
    ]
    few = {"columns": names, "batch_readahead": 0, "fragment_readahead": 0}

    def read(batches: Iterable[Any]) -> Iterator[np.ndarray]:
        start = 0
        for batch in batches:
            if len(batch):
                arrays = [_column_to_array(source, n, batch.column(n), start) for n in names]
                if not isinstance(name, str):  # side by side
                    arrays = [np.column_stack([a.reshape(len(a), -1) for a in arrays])]
                yield arrays[0]
            start += len(batch)

    first = next(read(table.head(1, batch_size=ROWS, **few).to_batches()), None)
    if first is None:
        raise DataError(f"{source} has no rows.")
    batches = table.to_batches(batch_size=max(ROWS, _PIECE // first.nbytes), **few)
    return _StoredArray(
        (table.count_rows(), *first.shape[1:]),
        first.dtype,
        _iter_shape_checked(source, names, first, read(batches)),
    )


def _choose_array_name(source: str, name: Name, names: list[str]) -> str:
    if name in names:
        return str(name)
    if not name and len(names) == 1:
        return names[0]
    problem = f"has no array {name!r}" if name else "holds several arrays"
    raise DataError(f"{source} {problem}. Choose one of {', '.join(names)}.")


def _column_to_array(source: str, name: str, column: Any, start: int) -> np.ndarray:
    """Convert a column of numbers or equally long lists to an array; ``start`` is its first row."""
    import pyarrow as pa

    array = arrow_column_to_array(pa.chunked_array([column]), name, lambda i: f"row {start + i} of {source}")
    if array.dtype.kind not in NUMBERS:
        raise DataError(f"{source}: column {name} holds {column.type}, not numbers.")
    return array


def _iter_shape_checked(
    source: str, names: list[str], first: np.ndarray, pieces: Iterator[np.ndarray]
) -> Iterator[np.ndarray]:
    """Yield the pieces; refuse examples with another shape than the first."""
    for piece in pieces:
        if piece.shape[1:] != first.shape[1:]:
            raise DataError(
                f"{source}: column {', '.join(names)} has examples of shapes {first.shape[1:]} and "
                f"{piece.shape[1:]}. Cut or pad them to the same shape."
            )
        yield piece
