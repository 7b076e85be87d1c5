"""Caches a job's input files and data in a temporary folder, which its processes on this machine share.

Runs read the user's files as usual. A copy is used only once the original has changed.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Any

from raysim._core.plugin import DataError

LARGEST = 256 << 20  # bytes of all copied files together, and of all copied data sets

CURRENT: ContextVar[JobInputCache | None] = ContextVar("kept_inputs", default=None)


class Changed(DataError):
    """Something differs from what the job began with, and the job has no copy of it."""

    @classmethod
    def of(cls, what: object) -> Changed:
        """Return the error for a file or a data set."""
        return cls(
            f"{what} changed after the job began, and the job has no copy. Finished runs are kept. Undo the change "
            "and continue the job, or begin it afresh."
        )


class JobInputCache:
    """Copies of a job's inputs.

    Args:
        folder: an empty folder for them.
        files: those that the job's experiments name.

    Attributes:
        held: by id, the objects that data sets were made from; None in the job's other processes.
        arrays: the large arrays that the job's processes share.
        fingerprints: of the data that this process has compared with stored runs, by the fields that make them.
    """

    def __init__(self, folder: Path, files: Iterable[Path]) -> None:
        # It imports torch, which a job that waits for its cluster must not load.
        from raysim._core.files.memory_mapped_pickling import SharedArrayFile

        self.folder = folder
        self.arrays = SharedArrayFile()
        self.held: dict[int, Any] | None = {}
        self.fingerprints: dict[str, Any] = {}
        self._stamps = {
            os.path.abspath(file): file_size_and_mtime(file) for file in files if os.path.isfile(file)
        }
        self._copies: dict[str, Path] = {}
        room = LARGEST
        for file, (size, _) in sorted(self._stamps.items(), key=lambda item: item[1]):
            room -= size
            if room < 0:
                break
            copy = Path(f"{folder}/files{file}")  # the names of its folders may name clients
            with contextlib.suppress(OSError):  # the disk is full
                copy.parent.mkdir(parents=True, exist_ok=True)
                self._copies[file] = Path(shutil.copyfile(file, copy))

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"held": None, "fingerprints": {}}

    @property
    def is_in_worker(self) -> bool:
        """True in the job's other processes."""
        return self.held is None

    def original(self, file: Path) -> Path:
        """See ``file_as_of_job_start``."""
        name = os.path.abspath(file)
        if name not in self._stamps or self._stamps[name] == file_size_and_mtime(file):
            return file
        if name not in self._copies:
            raise Changed.of(name)
        return self._copies[name]


@contextlib.contextmanager
def cache_job_inputs(files: Iterable[Path] = ()) -> Iterator[JobInputCache]:
    """Keep these files, and the data that this thread reads, until the end of the context."""
    with tempfile.TemporaryDirectory(prefix="raysim-inputs-", ignore_cleanup_errors=True) as folder:
        kept = JobInputCache(Path(folder), files)
        token = CURRENT.set(kept)
        try:
            yield kept
        finally:
            CURRENT.reset(token)
            kept.arrays.close()


def file_as_of_job_start(file: Path) -> Path:
    """Return a file, or its copy if it has changed since the job began.

    Raises:
        Changed: it was too large to copy.
    """
    kept = CURRENT.get()
    return kept.original(file) if kept else file


def file_size_and_mtime(file: Path) -> tuple[int, int]:
    """Return a file's size and the time at which it was written; zeros if it is gone."""
    try:
        facts = file.stat()
    except OSError:
        return 0, 0
    return facts.st_size, facts.st_mtime_ns


class SizeLimitedWriter:
    """A file for a pickle, which passes so many bytes on to a function, and raises OverflowError at more."""

    def __init__(self, write: Callable[[Any], object], room: int) -> None:
        self._write = write
        self.room = room

    def write(self, content: Any) -> None:
        """Pass bytes on."""
        raw = pickle.PickleBuffer(content).raw()
        self.room -= len(raw)
        if self.room < 0:
            raise OverflowError
        self._write(raw)
