"""Reads and writes whole files on a disk or behind a URL, and uploads a working folder.

A folder is a path, or a URL such as ``s3://bucket/runs/x``: text with ``://`` in it. (``pathlib`` would turn it into
``s3:/bucket``, so URLs stay text.) Object stores can neither append nor rename, but store each file completely or not
at all. ``LocalFolder`` and ``Storage`` offer the same methods, so callers need not know which one they have.

So that a log is not uploaded whole each time it grows, it lies behind a URL in pieces until its run ends. The first
piece has the log's name, and each further one adds the position of its first byte: ``metrics.jsonl.000000065612``.
Only the last piece is ever replaced.
"""

from __future__ import annotations

import contextlib
import io
import os
import re
import secrets
import shutil
import stat
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from raysim._core.files import fsspec_storage
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.fsspec_storage import (
    EXTRAS,
    StorageError,
    open_file_system,
    storage_error_advice,
    with_retries,
)
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning

if TYPE_CHECKING:
    from matplotlib.figure import Figure

LARGEST = 4 << 30
"""Bytes of the largest file that is read as text."""

UPLOAD_SHARE = 0.1
"""Largest share of a run's time that uploads of metrics may take."""

SLOW_UPLOAD, PAUSE = 0.02, 5.0
"""Seconds: after an upload of metrics that took longer than ``SLOW_UPLOAD``, the next one waits for ``PAUSE``."""

OWNER_TTL = 5.0
"""Seconds for which a check of the owner remains valid for small files and for further files of a checkpoint."""

LOGS = ("metrics.jsonl", "clients.log", "cohorts.log")
"""The files of a run that grow at their end."""

PIECE = 1 << 16
"""Bytes from which a piece of a log is complete. Sending fewer would hardly make a request quicker."""

LATER_PIECE = re.compile(rf"({'|'.join(map(re.escape, LOGS))})\.[0-9]{{12}}")
"""Matches the name of any piece of a log but the first."""

_WRITTEN = ("ETag", "etag", "LastModified", "last_modified", "updated", "mtime", "created")
"""Fields by which storage services say when a file was written."""

T = TypeVar("T")


def is_url(folder: Any) -> bool:
    """Return whether a folder is given by its URL."""
    return "://" in str(folder)


def normalise_path_or_url(folder: str | Path) -> Path | str:
    """Return a folder's path with ``~`` expanded, or its URL without a trailing slash.

    Raises:
        ConfigError: not a path; a URL that ``pathlib`` has taken a slash from; or a name that is not valid UTF-8.
    """
    try:
        str(folder).encode()
    except UnicodeEncodeError:
        raise ConfigError(
            f"The folder {str(folder)!a} has bytes in its name that are not UTF-8. Rename it, or choose another."
        ) from None
    if isinstance(folder, str) and is_url(folder):
        if not folder.partition("://")[2].strip("/"):
            raise ConfigError(f"The URL {folder!r} names no folder. Write one such as s3://bucket/runs.")
        return folder.rstrip("/")
    mangled = re.match(r"([a-z][a-z0-9+]+):/(.*)", str(folder)) if isinstance(folder, Path) else None
    if mangled:
        protocol, rest = mangled.groups()
        raise ConfigError(
            f"The folder {folder} looks like a URL that pathlib has taken a slash from. Give it as text: "
            f"'{protocol}://{rest}'."
        )
    return expand_user_path(folder, "The folder")


class LocalFolder:
    """A folder on a disk.

    Args:
        path: of the folder.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self, name: str) -> bytes | None:
        """Return a file's content, or None if there is no such file.

        Raises:
            OSError: it cannot be read.
            ConfigError: it is not a regular file (reading a pipe might never return), or is too large.
        """
        file = self.path / name
        try:
            info = file.stat()
            if not stat.S_ISREG(info.st_mode) and not stat.S_ISDIR(info.st_mode):
                raise ConfigError(f"{file} cannot be read: it is not a regular file.")
            if info.st_size > LARGEST:
                raise ConfigError(
                    f"{file} cannot be read: it has {info.st_size} bytes, more than raysim ever writes."
                )
            return file.read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            return None

    def write(self, name: str, content: str | bytes) -> None:
        """Write a small file, completely or not at all."""
        write(self.path / name, content)

    def names(self, name: str = "") -> dict[str, int]:
        """Return the files and folders in a folder and their sizes; nothing if there is no such folder."""
        try:
            return {path.name: _size(path) for path in sorted((self.path / name).iterdir())}
        except (FileNotFoundError, NotADirectoryError):
            return {}

    def remove(self, name: str) -> None:
        """Delete a file, or a folder with all that is in it, if it exists."""
        path = self.path / name
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)

    def remove_empty(self, name: str) -> None:
        """Delete an empty folder."""
        with contextlib.suppress(OSError):  # a user may have put a file there a moment ago
            (self.path / name).rmdir()


def _size(path: Path) -> int:
    """Return the size of a file in bytes; 0 for a folder, -1 for anything else, such as a pipe or a broken link."""
    try:
        info = path.stat()
    except OSError:
        return -1
    return info.st_size if stat.S_ISREG(info.st_mode) else 0 if stat.S_ISDIR(info.st_mode) else -1


class Storage:
    """A folder behind a URL. Its methods raise StorageError once retrying has not helped.

    Args:
        url: of the folder.

    Raises:
        ConfigError: unknown protocol, missing package, or no access.
    """

    def __init__(self, url: str) -> None:
        self.url = str(url).rstrip("/")
        self.fs, self.root = open_file_system(self.url)
        self.directories = self.url.split("://")[0] not in EXTRAS
        self.local = "file" in self.fs.protocol
        self._suffix = f".{secrets.token_hex(4)}.tmp"  # of files that are being written

    def check(self) -> None:
        """Try to write, read and delete a file.

        Raises:
            ConfigError: which of them failed, why, and what to do.
        """
        name, words = f".raysim-{secrets.token_hex(4)}", b"raysim checks that it can write here"
        steps: list[tuple[str, Callable[[], Any]]] = [
            ("cannot be written", lambda: self._write_bytes(name, words)),
            ("cannot be read", lambda: self._verify_written_bytes(name, words)),
            ("cannot be deleted from", lambda: self.fs.rm_file(self._path(name))),
        ]
        for what, step in steps:
            try:
                with_retries(step, fsspec_storage.PAUSES[:1])
            except StorageError as error:
                raise ConfigError(f"{self.url} {what}: {error}. {storage_error_advice(error)}") from None

    def _verify_written_bytes(self, name: str, words: bytes) -> None:
        if self.fs.cat_file(self._path(name)) != words:
            raise OSError("it returns other bytes than were written")

    def put(self, file: Path, name: str, pauses: tuple[float, ...] | None = None) -> None:
        """Store a local file, completely or not at all."""
        with_retries(lambda: self._put(file, name), pauses)

    def write(self, name: str, content: str | bytes, pauses: tuple[float, ...] | None = None) -> None:
        """Store a small file, completely or not at all."""
        with_retries(
            lambda: self._write_bytes(name, content.encode() if isinstance(content, str) else content), pauses
        )

    def stream(self, name: str, write: Callable[[Any], T]) -> T:
        """Store what ``write`` writes into an open file, and return its result. No copy is made on the disk."""

        def attempt() -> T:
            with self._atomic_write_path(name) as path, self.fs.open(path, "wb") as file:
                return write(file)

        return with_retries(attempt)

    def _put(self, file: Path, name: str) -> None:
        with self._atomic_write_path(name) as path:
            self.fs.put_file(str(file), path)

    def _write_bytes(self, name: str, content: bytes) -> None:
        with self._atomic_write_path(name) as path:
            self.fs.pipe_file(path, content)

    @contextlib.contextmanager
    def _atomic_write_path(self, name: str) -> Iterator[str]:
        """Yield the path to write to: the file's own, or a temporary one if the storage shows files while they grow."""
        path = self._path(name)
        if self.directories:
            self.fs.makedirs(path.rpartition("/")[0], exist_ok=True)
        yield path + self._suffix if self.local else path
        if self.local:
            self.fs.mv(path + self._suffix, path)

    def read(self, name: str) -> bytes | None:
        """Return a file's content, or None if there is no such file."""
        return with_retries(lambda: self._none_if_not_found(lambda: self.fs.cat_file(self._path(name))))

    def get(self, name: str, file: Path) -> bool:
        """Download a file; return False if there is no such file."""
        fetch = lambda: (self.fs.get_file(self._path(name), str(file)), True)
        exists = bool(with_retries(lambda: self._none_if_not_found(fetch)))
        if not exists:
            file.unlink(missing_ok=True)  # some file systems create it before they look
        return exists

    def names(self, name: str = "") -> dict[str, int]:
        """Return the files and folders in a folder and their sizes; nothing if there is no such folder."""
        return {name: entry[0] if entry else 0 for name, entry in self.entries(name).items()}

    def entries(self, name: str) -> dict[str, tuple[int, str] | None]:
        """Return the contents of a folder; nothing if there is no such folder.

        Returns:
            For each file its size and a text that changes when the file is written again ("" if the storage has none);
            None for folders.
        """
        listed = (
            with_retries(lambda: self._none_if_not_found(lambda: self.fs.ls(self._path(name), detail=True)))
            or []
        )
        written = lambda entry: next((str(entry[key]) for key in _WRITTEN if entry.get(key)), "")
        return {
            base: None if entry.get("type") == "directory" else (entry.get("size") or 0, written(entry))
            for entry in listed
            if (base := entry["name"].rstrip("/").rpartition("/")[2])
        }

    def remove(self, name: str) -> None:
        """Delete a file, if it exists."""
        # Not fs.rm, which takes [, * and ? in a path for a pattern, and so deletes the files of other runs.
        with_retries(lambda: self._none_if_not_found(lambda: self.fs.rm_file(self._path(name))))

    def remove_empty(self, name: str) -> None:
        """Delete an empty folder. Object stores have none."""
        if self.directories:
            with contextlib.suppress(OSError):  # a user may have put a file there a moment ago
                self.fs.rmdir(self._path(name))

    def files(self, name: str = "") -> list[str]:
        """Return all files at or below a name, as paths from this folder."""
        found = with_retries(lambda: self._none_if_not_found(lambda: self.fs.find(self._path(name)))) or []
        names = (path.removeprefix(self.root).lstrip("/") for path in found)
        # Object stores allow any name, also one that would lead out of a folder on a disk.
        return [name for name in names if not {"..", ""} & set(name.split("/"))]

    def _none_if_not_found(self, ask: Callable[[], T]) -> T | None:
        self.fs.invalidate_cache()  # other processes write here too
        try:
            return ask()
        except (FileNotFoundError, NotADirectoryError):
            return None

    def _path(self, name: str) -> str:
        return f"{self.root}/{name}" if name else self.root


Folder = LocalFolder | Storage


def folder(place: Path | str) -> Folder:
    """Return a folder by its path or URL."""
    return Storage(str(place)) if is_url(place) else LocalFolder(Path(place))


def piece_name(log: str, start: int) -> str:
    """Return the name of the piece of a log that begins with this byte."""
    return f"{log}.{start:012d}" if start else log


def piece_starts(log: str, sizes: Mapping[str, int]) -> list[int]:
    """Return where each piece of a log begins, given the sizes of the files in its folder by name."""
    starts = [0]
    while (size := sizes.get(piece_name(log, starts[-1]), 0)) > 0 and piece_name(
        log, starts[-1] + size
    ) in sizes:
        starts.append(starts[-1] + size)
    return starts


def read_joined(root: Folder, name: str, start: int = 0) -> bytes | None:
    """Return a file's content from a byte on, with all pieces if it is a log; None if there is no such file."""
    parent, _, log = name.rpartition("/")
    starts = piece_starts(log, root.names(parent)) if log in LOGS else [0]
    if len(starts) > 1:
        first, joined = max(each for each in starts if each <= start), bytearray()
        for each in starts[starts.index(first) :]:
            piece = root.read(piece_name(name, each))
            if piece is None or each != first + len(joined):  # the run has joined them meanwhile
                break
            joined += piece
        else:
            return bytes(joined[start - first :])
    whole = root.read(name)
    return whole and whole[start:]


def remove_later_pieces(root: Folder, log: str) -> None:
    """Delete all pieces of a log but the first."""
    for name in root.names():
        if (piece := LATER_PIECE.fullmatch(name)) and piece[1] == log:
            root.remove(name)


def content(place: Path | str, name: str) -> bytes | None:
    """Return the content of a file in a folder, or None if there is no such file.

    Raises:
        ConfigError: the disk or the storage refuses.
    """
    try:
        return read_joined(folder(place), name)
    except OSError as error:
        raise ConfigError(f"{place}/{name} cannot be read: {error}. {storage_error_advice(error)}") from None


def text(place: Path | str, name: str) -> str | None:
    """Return the text of a file in a folder, or None if there is no such file.

    Raises:
        ConfigError: the disk or the storage refuses, or the file is not UTF-8.
    """
    raw = content(place, name)
    try:
        return None if raw is None else raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise ConfigError(
            f"{place}/{name} is damaged: it is not text in UTF-8 ({error.reason} at byte {error.start}). Restore it "
            "from a copy."
        ) from None


def list_folder(place: Path | str) -> list[str]:
    """Return the sorted names of everything in a folder; nothing if there is no such folder.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        return sorted(folder(place).names())
    except OSError as error:
        raise ConfigError(f"{place} cannot be read: {error}. {storage_error_advice(error)}") from None


def temporary_name(path: Path) -> Path:
    """Return a name for a file or folder while it is being written. ``owner.tidy`` deletes what a kill leaves."""
    return path.with_name(f"{path.name}.{secrets.token_hex(4)}.tmp")


def write(file: Path, content: str | bytes | Path) -> None:
    """Write a file on a disk, completely or not at all. If the content is a path, that file is moved."""
    if isinstance(content, Path):
        os.replace(content, file)
        return
    partial = temporary_name(file)
    try:
        partial.write_bytes(content.encode() if isinstance(content, str) else content)
        os.replace(partial, file)
    finally:
        partial.unlink(missing_ok=True)


def fsync_path(path: Path) -> None:
    """Flush a file or folder, so that it survives a crash of the machine."""
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def png_bytes(figure: Figure) -> bytes:
    """Return a figure as the content of a file, for ``write``. ``savefig`` leaves a part of one on a full disk."""
    picture = io.BytesIO()
    figure.savefig(picture, format="png", dpi=150)
    return picture.getvalue()


def save_figure(place: Path | str, name: str, figure: Figure) -> Path | str:
    """Write a figure into a run's folder, and return the file."""
    if not is_url(place):
        file = Path(place) / "figures" / name
        file.parent.mkdir(exist_ok=True)
        write(file, png_bytes(figure))
        return file
    Storage(str(place)).write(f"figures/{name}", png_bytes(figure))
    return f"{place}/figures/{name}"


class FolderUploader:
    """A working folder on this machine whose files are copied to a URL.

    A refused file is only a warning, because it is safe on the disk, and is sent again later.

    Args:
        storage: the destination.
        require_owner: raises if another process owns the destination. It takes the seconds for which its last answer
            remains valid.
    """

    def __init__(self, storage: Storage, require_owner: Callable[[float], None]) -> None:
        self.storage, self.require_owner = storage, require_owner
        name = re.sub(r"[^\w.-]", "_", storage.url.rpartition("/")[2])
        self.path = Path(tempfile.mkdtemp(prefix=f"raysim-{name}-"))
        self.pending: set[str] = set()  # files whose current version is not uploaded yet
        self._refusals: dict[str, int] = {}  # consecutive ones, by file
        self._due = 0.0
        self._starts: dict[str, int] = {}  # of the piece of each log that the next upload writes

    def send(self, name: str, pauses: tuple[float, ...] | None = None) -> None:
        """Upload a file, or the last piece of a log. Raises StorageError if it is refused."""
        file, start = self.path / name, self._starts.get(name)
        if start:
            with open(file, "rb") as log:
                log.seek(start)
                if piece := log.read():
                    self.storage.write(piece_name(name, start), piece, pauses)
        else:
            self.storage.put(file, name, pauses)
        if name in LOGS:
            if start is None:
                remove_later_pieces(self.storage, name)
            start, end = start or 0, file.stat().st_size
            self._starts[name] = end if end - start >= PIECE else start
        self.pending.discard(name)

    def join_pieces(self, log: str) -> None:
        """Let the next upload of a log replace all its pieces by one file."""
        self._starts.pop(log, None)

    def remove_log(self, log: str, table: str) -> None:
        """Delete a log behind the URL, unless the table that has taken in its rows is still to be uploaded."""
        self.join_pieces(log)
        self.pending.discard(log)
        if table not in self.pending:
            with contextlib.suppress(StorageError):  # readers skip the rows that the table has
                self.storage.remove(log)
                remove_later_pieces(self.storage, log)

    def file(
        self, name: str, pauses: tuple[float, ...] | None = None, patience: int = 1, age: float = 0.0
    ) -> None:
        """Upload the current version of a file.

        Args:
            name: of the file in the folder.
            pauses: seconds before each retry.
            patience: number of consecutive refusals after which to warn, once.
            age: seconds for which the last check of the owner remains valid.
        """
        self.pending.add(name)
        try:
            self.require_owner(age)
            self.send(name, pauses)
        except StorageError as error:
            self._refusals[name] = self._refusals.get(name, 0) + 1
            if self._refusals[name] == patience:
                warnings.warn(
                    f"{self.storage.url} refuses {name}: {error}. The run continues; its files are in {self.path} on "
                    f"{os.uname().nodename}.",
                    InfrastructureWarning,
                    stacklevel=2,
                )
        else:
            self._refusals.pop(name, None)

    def upload_throttled(self, name: str) -> None:
        """Upload a file that changes every round, unless its last upload was slow and recent."""
        self.pending.add(name)
        begin = time.monotonic()
        if begin < self._due:
            return
        self.file(name, (), patience=2, age=OWNER_TTL)
        now = time.monotonic()
        slow = now - begin > SLOW_UPLOAD or name in self._refusals
        self._due = now + max((now - begin) / UPLOAD_SHARE, PAUSE if slow else 0.0)

    def retry_pending_uploads(self) -> None:
        """Upload the pending files, with one attempt each."""
        for name in [name for name in self.pending if (self.path / name).is_file()]:
            self.file(name, ())
