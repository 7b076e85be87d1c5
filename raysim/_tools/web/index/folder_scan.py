"""Find runs and sweeps below a folder, on a disk or behind a URL, and read their files.

Symbolic links are not followed: only files in the served folder are shown.
"""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from raysim._core.plugin import ConfigError
from raysim._experiment.storage.file_io import Storage, is_url, piece_name, piece_starts, read_joined
from raysim._experiment.storage.report_files import DATA as REPORT
from raysim._report.job_progress_data import FILE as PROGRESS

Kind = Literal["run", "sweep", "regimes", "variants", "job"]
VARIANT, VARIANTS = "study_variant.json", "variants.json"
OUTLINE = "study_outline.json"
SWEEP = ("sweep.yaml", "trials.jsonl")
BEST = "best.yaml"
FILES = {
    "run": ("run.json", "experiment.yaml", "metrics.jsonl", "owner.json", VARIANT),
    "sweep": (*SWEEP, BEST, PROGRESS, REPORT),
    "regimes": ("regimes.csv", PROGRESS, REPORT),
    "variants": (VARIANTS, PROGRESS, REPORT),
    "job": (OUTLINE, PROGRESS, REPORT),
}
"""Files to read in each kind of folder."""

FOLDERS, DEPTH = 20_000, 8
"""Maximum number of folders to scan, and their depth: a home folder may be served by mistake."""

LARGEST = 64 << 20  # bytes to read of a file at once
_SKIPPED = {"checkpoints", "figures", "tried", "tune", "node_modules", "kept_code", "set_aside"}

Stamp = tuple[int, int, int]


@dataclass(frozen=True)
class ScannedFolder:
    """A folder with a run, a sweep or a probe of regimes, with the sweeps of several variants, or with another job.

    Args:
        kind: the type of folder.
        stamps: inode, size and modification time of each file.
        changed: the latest modification time in seconds since 1970; 0 if unknown.
    """

    kind: Kind
    stamps: dict[str, Stamp]
    changed: float = 0.0


class FolderScanner(Protocol):
    """Access to the served folder."""

    pause: float
    """Seconds between two scans."""
    left_out: str
    """A message about what the last scan skipped and why, or ""."""

    def find_folders(self) -> dict[str, ScannedFolder]:
        """Return all runs and sweeps by their relative path; "" is the served folder itself."""
        ...

    def read(self, path: str, name: str, start: int = 0) -> bytes:
        """Return a file's content from a byte offset; b"" if there is no such file."""
        ...


def open_folder_scanner(root: Path | str) -> FolderScanner:
    """Return access to a folder, a path or a URL.

    Raises:
        ConfigError: there is no such folder, or it is a run's folder itself.
    """
    if isinstance(root, Path) and not root.is_dir():
        raise ConfigError(f"There is no folder {root}. Give the folder that holds your runs.")
    if isinstance(root, Path) and (kind := folder_type(os.listdir(root))):
        raise ConfigError(
            f"{root} is the folder of a {kind}. Serve the folder that contains it: {root.parent}"
        )
    return UrlFolderScanner(str(root)) if is_url(root) else DiskFolderScanner(Path(root))


def folder_type(names: Collection[str]) -> Kind | None:
    """Return the type of a folder, judging by the names of its files."""
    if "run.json" in names or {"experiment.yaml", "owner.json"} <= set(names):  # the latter were killed early
        return "run"
    if set(SWEEP) <= set(names):
        return "sweep"
    return "regimes" if "regimes.csv" in names else None


def _job_folder_type(names: Collection[str]) -> Kind | None:
    """Return the type of a job's folder whose runs are in subfolders."""
    if VARIANTS in names:
        return "variants"
    return "job" if any(name in names for name in FILES["job"]) else None


def _is_skipped(name: str, beside: Collection[str]) -> bool:
    """Return whether a subfolder holds nothing to show; that of a variant may have any name."""
    return name.startswith(".") or (name in _SKIPPED and VARIANTS not in beside)


class DiskFolderScanner:
    """Folders on a disk; see ``FolderScanner``."""

    pause = 1.0

    def __init__(self, root: Path) -> None:
        self.root, self.left_out = root, ""

    def find_folders(self) -> dict[str, ScannedFolder]:
        """See ``FolderScanner``."""
        self._left, self._unnamed = FOLDERS, ""
        folders = dict(self._below("", 0))
        too_many = "This folder has too many subfolders to show all of them. Serve one of them instead."
        self.left_out = self._unnamed if self._left > 0 else too_many
        return folders

    def _below(self, path: str, depth: int) -> Iterator[tuple[str, ScannedFolder]]:
        self._left -= 1
        try:
            with os.scandir(self.root / path) as entries:
                inside = {entry.name: entry for entry in entries}
            if kind := folder_type(inside):
                yield path, _stat_folder(kind, inside)
                return
            if kind := _job_folder_type(inside):
                yield path, _stat_folder(kind, inside)
        except OSError:  # removed in the meantime, or not readable
            return
        for name, entry in inside.items():
            skipped = _is_skipped(name, inside) or depth == DEPTH or self._left <= 0
            if skipped or not entry.is_dir(follow_symlinks=False):
                continue
            if any("\ud800" <= letter <= "\udfff" for letter in name):
                self._unnamed = f"The folder {name!a} is not shown: its name is not valid UTF-8."
                continue
            yield from self._below(f"{path}/{name}" if path else name, depth + 1)

    def read(self, path: str, name: str, start: int = 0) -> bytes:
        """See ``FolderScanner``."""
        try:
            file = os.open(self.root / path / name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError:
            return b""
        if not stat.S_ISREG(os.fstat(file).st_mode):  # a folder, or a pipe, whose reader would block
            os.close(file)
            return b""
        with os.fdopen(file, "rb") as opened:
            opened.seek(start)
            return opened.read(LARGEST)


def _stat_folder(kind: Kind, inside: Mapping[str, os.DirEntry[str]]) -> ScannedFolder:
    facts = {name: inside[name].stat(follow_symlinks=False) for name in FILES[kind] if name in inside}
    stamps = {name: (s.st_ino, s.st_size, s.st_mtime_ns) for name, s in facts.items()}
    return ScannedFolder(kind, stamps, max(s.st_mtime for s in facts.values()))


class UrlFolderScanner:
    """Folders behind a URL, which are slower to scan; see ``FolderScanner``."""

    pause = 20.0

    def __init__(self, url: str) -> None:
        self.storage, self.left_out, self._scans = Storage(url), "", 0

    def find_folders(self) -> dict[str, ScannedFolder]:
        """See ``FolderScanner``."""
        self._scans += 1
        return dict(self._below("", 0))

    def _below(self, path: str, depth: int) -> Iterator[tuple[str, ScannedFolder]]:
        inside = self.storage.entries(path)
        if kind := folder_type(inside):
            yield path, self._stat_remote_folder(kind, inside)
            return
        if kind := _job_folder_type(inside):
            yield path, self._stat_remote_folder(kind, inside)
        for name, entry in inside.items():
            if entry is None and not _is_skipped(name, inside) and depth < DEPTH:
                yield from self._below(f"{path}/{name}" if path else name, depth + 1)

    def _stat_remote_folder(self, kind: Kind, inside: Mapping[str, tuple[int, str] | None]) -> ScannedFolder:
        sizes = {name: entry[0] for name, entry in inside.items() if entry}
        stamps = {}
        for name in FILES[kind]:
            start = piece_starts(name, sizes)[-1]
            if last := inside.get(piece_name(name, start)):
                stamps[name] = 0, start + last[0], self._file_version(name, last[1])
        return ScannedFolder(kind, stamps)

    def _file_version(self, name: str, tag: str) -> int:
        """A number that changes with the file. If the storage reports no changes, a status always counts as changed."""
        return zlib.crc32(tag.encode()) if tag or name not in ("run.json", PROGRESS) else self._scans

    def read(self, path: str, name: str, start: int = 0) -> bytes:
        """See ``FolderScanner``. Storage is read in whole files, or whole pieces of a log."""
        return read_joined(self.storage, f"{path}/{name}" if path else name, start) or b""
