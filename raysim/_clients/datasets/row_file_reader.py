"""Reads the rows of an array from a file, which each process opens for itself.

Rows are read one by one, from the system's page cache where possible. A memory-mapped file would take half the time,
but every page read would count as the process's memory, and mapping it again now and then takes twice the time.
"""

from __future__ import annotations

import hashlib
import os
import platform
import weakref
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from raysim._core.files.job_input_cache import Changed
from raysim._core.interfaces import DataError

DIGESTED = 4 << 20  # bytes at once
SAMPLE = 16  # rows that identify the file

T = TypeVar("T")


@dataclass(frozen=True)
class FixedPathResolver:
    """The path of a file that is the same on every machine."""

    path: str

    def __call__(self) -> Path:
        """Return the path."""
        return Path(self.path)


class RowFile:
    """Rows of plain numbers in a file.

    Args:
        place: returns the file's path on this machine.
        rows: the rows, memory-mapped by this process.
        offset: position of the first row in the file, in bytes.
    """

    def __init__(self, place: Callable[[], Path], rows: np.ndarray, offset: int) -> None:
        self.place, self.offset = place, offset
        self.shape, self.dtype, self.strides = rows.shape, rows.dtype, rows.strides
        self._few = np.linspace(0, len(rows) - 1, SAMPLE).astype(np.int64)
        self._sample = rows[self._few].tobytes()
        self._reset_process_state()

    def __getstate__(self) -> dict[str, Any]:
        return {k: v for k, v in vars(self).items() if k not in ("_opened", "_known")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._reset_process_state()

    def _reset_process_state(self) -> None:
        self._opened: int | None = None
        self._written = 0
        self._known: dict[Hashable, Any] = {}

    def open(self) -> int:
        """The file descriptor. The file is opened once, so that it stays the same if its name is reused.

        Raises:
            DataError: the file does not exist on this machine, or has other rows.
        """
        if self._opened is not None:
            return self._opened
        path = self.place()
        try:
            self._opened = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            weakref.finalize(self, os.close, self._opened)
            self._written = os.fstat(self._opened).st_mtime_ns
            same = self.read(self._few).tobytes() == self._sample
        except (OSError, DataError) as error:
            self._opened = None
            raise DataError(self._read_error_message(path, error)) from None
        if not same:
            self._opened = None
            raise DataError(
                f"{path} on {platform.node()} differs from the file that the experiment started with. Every machine "
                "that computes must have the same data at that path."
            )
        return self._opened

    def read(self, at_n: np.ndarray, out: np.ndarray | None = None) -> np.ndarray:
        """The rows at these positions.

        Args:
            at_n: the positions.
            out: contiguous memory of the file's dtype; None for new memory.

        Raises:
            DataError: the file can no longer be read.
        """
        from raysim._clients.numba_kernels.read_file_rows import read_rows

        at_n = np.ascontiguousarray(at_n, np.int64)
        out = np.empty((len(at_n), *self.shape[1:]), self.dtype) if out is None else out
        width = out.nbytes // max(1, len(at_n))
        rows_read = read_rows(self.open(), self.offset, self.strides[0], at_n, out.ctypes.data, width)
        if rows_read < len(at_n):
            raise DataError(
                f"{self.place()} on {platform.node()} can no longer be read completely: the file has become shorter, "
                "or the disk fails."
            )
        self._require_unchanged()
        return out

    def _require_unchanged(self) -> None:
        """Compare a file that was written again: by its digest if that is known, and else by a few rows."""
        written = os.fstat(self.open()).st_mtime_ns
        if written == self._written:
            return
        self._written = written
        known = self._known.get("digest")
        if self.read(self._few).tobytes() != self._sample or (known and known != self._digest()):
            self._written = -1
            raise Changed.of(self.place())

    def once(self, what: Hashable, compute: Callable[[], T]) -> T:
        """A value computed from the whole file, cached under the key ``what``."""
        if what not in self._known:
            self._known[what] = compute()
        return self._known[what]

    def digest(self) -> bytes:
        """SHA-256 of all rows in the file."""
        return self.once("digest", self._digest)

    def _digest(self) -> bytes:
        digest, rows = hashlib.sha256(), np.arange(self.shape[0])
        for some in np.array_split(rows, 1 + rows.size * abs(self.strides[0]) // DIGESTED):
            digest.update(self.read(some).tobytes())
        return digest.digest()

    def _read_error_message(self, path: Path, error: Exception) -> str:
        if isinstance(error, FileNotFoundError):
            return (
                f"No file at {path} on {platform.node()}. Data on disk are read by every machine that computes: put "
                "the file where all of them see it under that path, or name it by a URL."
            )
        return f"{path} on {platform.node()} cannot be read as the rows that the experiment began with ({error})."
