"""Caches a job's inputs in a temporary folder, which its processes on this machine share.

It has copies of the user's files, and named entries for what a process has read or derived from them. Runs read the
files as usual. A copy is used only once the original has changed.
"""

from __future__ import annotations

import contextlib
import copy
import os
import pickle
import shutil
import tempfile
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Any, TypeVar

from raysim._core.files.locks import lock_file
from raysim._core.plugin import DataError

T = TypeVar("T")
LARGEST = 256 << 20  # bytes of all copied files together, and of all copied data sets
ENTRY = 4 << 20  # bytes of any other entry, without its shared arrays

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
    """Copies of a job's inputs, and entries that never change once they are written.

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
            place = Path(f"{folder}/files{file}")  # the names of its folders may name clients
            with contextlib.suppress(OSError):  # the disk is full
                place.parent.mkdir(parents=True, exist_ok=True)
                self._copies[file] = Path(shutil.copyfile(file, place))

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

    def read(self, name: str) -> Any:
        """Return an entry; None if there is none."""
        file = self.folder / name / "pickle"
        return pickle.loads(file.read_bytes()) if file.exists() else None

    def write(self, name: str, value: Any, room: int = ENTRY, shares_arrays: bool = False) -> bool:
        """Write an entry whole or not at all, and return which. Of several processes the first one wins.

        Args:
            name: of the entry.
            value: its content.
            room: the most bytes that it may take.
            shares_arrays: put its large arrays into ``arrays``, where they take none of the room.
        """
        # The disk may be full, and objects may refuse to be pickled in any way.
        with contextlib.suppress(Exception), tempfile.TemporaryDirectory(dir=self.folder) as place:
            entry = Path(place, "entry")
            entry.mkdir()
            with open(entry / "pickle", "wb") as file:
                limited = SizeLimitedWriter(file.write, room)
                if (
                    shares_arrays
                ):  # a copy knows no earlier arrays, which may have been reordered in place since
                    copy.copy(self.arrays).dump(value, limited)
                else:
                    pickle.dump(value, limited, pickle.HIGHEST_PROTOCOL)
            entry.rename(self.folder / name)  # a folder replaces no other, even on a disk without locks
            return True
        return False

    def bytes_of(self, pattern: str) -> int:
        """Return the room that the entries with such names take."""
        return sum(file.stat().st_size for file in self.folder.glob(f"{pattern}/pickle"))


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


def compute_once_per_job(
    name: str | None, make: Callable[[], T], is_shared: Callable[[T], bool] = lambda _: True
) -> T:
    """Return ``make()``, or a copy-on-write copy of the job's first result with this name, and repeat its warnings.

    Args:
        name: from ``content_cache_key``, of all that the result depends on.
        make: other processes that need the result wait for it.
        is_shared: whether to share a result. If not, each caller makes its own.
    """
    kept = CURRENT.get()
    if kept is None or name is None or kept.arrays.size is None:
        return make()
    notices: list[tuple[Any, ...]] = []
    with contextlib.ExitStack() as held:
        held.callback(_repeat_warnings, notices)
        with contextlib.suppress(OSError):  # the disk is full
            lock_file(held.enter_context(open(kept.folder / f"{name}.lock", "ab")).fileno(), wait=True)
        if not (kept.folder / name).exists():
            value = _call_recording_warnings(make, notices)
            if not (is_shared(value) and kept.write(name, (value, notices), shares_arrays=True)):
                kept.write(name, None)  # so that later callers do not wait for each other
                return value
        if stored := kept.read(name):
            value, notices[:] = stored
            return value
    return make()


def _call_recording_warnings(make: Callable[[], T], notices: list[tuple[Any, ...]]) -> T:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)  # the first caller may be one that ignores them
        try:
            return make()
        finally:
            notices += [(str(each.message), each.category) for each in caught]


def _repeat_warnings(notices: list[tuple[Any, ...]]) -> None:
    for text, category in notices:
        warnings.warn(text, category, stacklevel=1)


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
