"""Lets code that needs a disk, such as Ray Tune, work in a folder behind a URL.

The files are downloaded into a working folder, and a thread uploads what changes there. As for a run, the process that
came last owns the folder (see ``folder_lock.py``).
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raysim._core.files.fsspec_storage import StorageError, storage_error_advice
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import file_io, folder_lock

PERIOD = 3.0  # seconds between uploads
THREADS = 8  # a request to a bucket mostly waits

Stamp = tuple[int, int, int]
"""Changes when a file is written or replaced."""


class LocalWorkingFolder:
    """A folder on a disk, which needs no copy.

    Args:
        path: where to read and write.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def store(self, *names: str) -> None:
        """Make the changes to these entries last, or those to all."""


class Mirror(LocalWorkingFolder):
    """The working folder of a URL.

    Args:
        url: of the folder.
        names: the files and folders in it that are mirrored, in the order of their uploads. Others are left alone.
    """

    def __init__(self, url: str, names: Sequence[str]) -> None:
        self._remote = file_io.Storage(url)
        self._remote.check()
        self._owner = folder_lock.FolderOwner(url, self._remote)
        self._names = names
        self._stored: dict[str, Stamp] = {}
        self._locks = {name: threading.Lock() for name in names}
        super().__init__(Path(tempfile.mkdtemp(prefix="raysim-")).resolve())

    def download(self) -> None:
        """Take ownership of the folder, and copy its files."""
        self._owner.take()
        there = self._remote.names()
        files = [file for name in self._names if name in there for file in self._remote.files(name)]
        for file in files:
            (self.path / file).parent.mkdir(parents=True, exist_ok=True)
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(lambda file: self._remote.get(file, self.path / file), files))
        for name in self._names:
            self._stored |= self._file_change_stamps(name)

    def store(self, *names: str) -> None:
        """Upload the changed files of these entries, or of all; then delete those that are gone.

        Raises:
            StorageError: the storage refuses.
            Superseded: another process owns the folder.
        """
        self._owner.require()
        for name in names or self._names:
            with self._locks[name]:
                now = self._file_change_stamps(name)
                changed = [file for file in now if now[file] != self._stored.get(file)]
                gone = [f for f in list(self._stored) if f.partition("/")[0] == name and f not in now]
                with ThreadPoolExecutor(THREADS) as pool:
                    list(pool.map(self._upload_file_copy, changed))
                    list(pool.map(self._delete, gone))

    def upload_changes_until(self, done: threading.Event) -> None:
        """Upload changes until ``done`` is set. What fails is tried again, and at the end reported."""
        while not done.wait(PERIOD):
            with contextlib.suppress(OSError, folder_lock.Superseded):
                self.store()

    def _file_change_stamps(self, name: str) -> dict[str, Stamp]:
        top = self.path / name
        below = [Path(folder, file) for folder, _, files in os.walk(top) for file in files]
        stamps = {}
        for file in [top] if top.is_file() else below:
            relative = file.relative_to(self.path)
            if not any(part.endswith((".tmp", ".part")) for part in relative.parts):
                with contextlib.suppress(FileNotFoundError):
                    stamps[relative.as_posix()] = _inode_size_and_mtime(file)
        return stamps

    def _upload_file_copy(self, name: str) -> None:
        """Upload a copy, since the file may grow or vanish meanwhile."""
        self._owner.require(file_io.OWNER_TTL)
        file = self.path / name
        with tempfile.NamedTemporaryFile(prefix="raysim-") as copy, contextlib.suppress(FileNotFoundError):
            stamp = _inode_size_and_mtime(file)
            shutil.copyfile(file, copy.name)
            if _inode_size_and_mtime(file) == stamp:  # otherwise it is being written
                self._remote.put(Path(copy.name), name)
                self._stored[name] = stamp

    def _delete(self, name: str) -> None:
        self._remote.remove(name)
        del self._stored[name]
        for folder in Path(name).parents:
            if not (self.path / folder).exists():
                self._remote.remove_empty(folder.as_posix())


def _inode_size_and_mtime(file: Path) -> Stamp:
    facts = file.stat()
    return facts.st_ino, facts.st_size, facts.st_mtime_ns


@contextlib.contextmanager
def working_folder(place: Path | str, names: Sequence[str]) -> Iterator[LocalWorkingFolder]:
    """Yield a folder on a disk for a path or a URL; ``names`` as for ``Mirror``.

    Raises:
        ConfigError: the storage refuses. If that is at the end, the working folder remains, and the message names it.
    """
    if isinstance(place, Path):
        yield LocalWorkingFolder(place)
        return
    mirror = Mirror(place, names)
    try:
        mirror.download()
    except StorageError as error:
        shutil.rmtree(mirror.path, ignore_errors=True)
        raise ConfigError(f"{place} cannot be read: {error}. {storage_error_advice(error)}") from None
    done = threading.Event()
    thread = threading.Thread(
        target=mirror.upload_changes_until, args=(done,), name="raysim-upload", daemon=True
    )
    thread.start()
    try:
        yield mirror
    finally:
        done.set()
        thread.join()
        try:
            mirror.store()
        except StorageError as error:
            raise ConfigError(
                f"{place} cannot be written: {error}. {storage_error_advice(error)} All files are in {mirror.path} on "
                f"{os.uname().nodename}."
            ) from None
        shutil.rmtree(mirror.path, ignore_errors=True)
