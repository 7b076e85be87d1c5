"""Lets workers write and read per-client checkpoint files at a URL directly, bypassing the head node."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._core.files.fsspec_storage import StorageError
from raysim._core.plugin import ConfigError
from raysim._experiment.storage import client_state_files, folder_lock
from raysim._experiment.storage.file_io import Storage
from raysim._experiment.storage.manifest import CheckpointError, file_digest


class RemoteRowFile(NamedTuple):
    """A file of rows behind a URL.

    Args:
        url: of its checkpoint's folder.
        name: in that folder.
        size: in bytes; None if an earlier release did not record it.
        digest: its SHA-256, or None likewise.
    """

    url: str
    name: str
    size: int | None
    digest: str | None

    def download(self, folder: Path) -> Path:
        """Copy the file into a folder, and return its path there.

        Raises:
            CheckpointError: it cannot be read, or is not what the run wrote.
        """
        file = folder / self.name
        try:
            exists = Storage(self.url).get(self.name, file)
        except (StorageError, ConfigError) as error:
            file.unlink(missing_ok=True)
            raise CheckpointError(f"{self.url}/{self.name} cannot be read: {error}.") from None
        if not exists or self.digest not in (None, file_digest(file)):
            file.unlink(missing_ok=True)
            raise CheckpointError(f"{self.url}/{self.name} is missing, or was changed after it was written.")
        return file


def download_one_at_a_time(files: Iterable[RemoteRowFile]) -> Iterator[Path]:
    """Yield the files on this machine. Each is deleted before the next one is fetched."""
    for file in files:
        with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
            yield file.download(Path(folder))


def diagnose_folder_access(url: str, token: str) -> str:
    """Return why this process does not see the run's folder that the coordinator with this token owns; "" if it does.

    A node may lack the credentials or the package, and ``file://`` names another folder on each machine.
    """
    try:
        text = Storage(url).read(folder_lock.FILE) or b""
    except (StorageError, ConfigError) as error:
        return str(error).rstrip(".")
    return "" if token.encode() in text else "it finds another folder there"


def upload_worker_rows(store: ClientRowStore, url: str, name: str) -> RemoteRowFile:
    """Write all rows of a host into a checkpoint's folder, piece by piece.

    Raises:
        StorageError: the storage refuses.
    """

    def write(file: Any) -> RemoteRowFile:
        counted: Any = _DigestingWriter(file)
        client_state_files.write_row_file(store, counted)
        return RemoteRowFile(url, name, counted.size, counted.sha.hexdigest())

    return Storage(url).stream(name, write)


class _DigestingWriter:
    """Writes to a file, and keeps the size and digest of what it has written."""

    def __init__(self, file: Any) -> None:
        self._file = file
        self.size = 0
        self.sha = hashlib.sha256()

    def write(self, data: bytes | memoryview) -> None:
        """Append bytes, or an array's memory."""
        content = bytes(data)  # fsspec takes the length of what it gets for its number of bytes
        self._file.write(content)
        self.sha.update(content)
        self.size += len(content)
