"""Finds the data and code of a stored experiment after its project's folder has moved.

A stored experiment has absolute paths. If one leads nowhere, its end is looked up in the folders that hold the result,
and in the current folder. Such a file is compared with the recorded digests before a run trains on it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from raysim.core.plugin import ConfigError, Plugin
from raysim.files.file_paths import matching_paths, with_paths
from raysim.user_code.header import code_folders, without_folders
from raysim.user_code.import_paths import looked_for_in

P = TypeVar("P", bound=Plugin)
T = TypeVar("T")


def with_moved_paths(plugin: P, place: Path | str) -> P:
    """Return an experiment, or a part of one, with the new places of its files; ``place`` is the result's folder."""
    return with_paths(plugin, lambda path: new_place(path, place))


def new_place(path: str, place: Path | str) -> str:
    """Return where a file is now: the match of the longest end of its path. The path itself if there is none."""
    if not path or "://" in path or is_there(path):
        return path
    parts = Path(path).relative_to(Path(path).anchor).parts
    folders = [*_above(place), Path.cwd()]
    for start, first in enumerate(parts):
        if first == "**":  # it would search whole disks
            break
        for folder in folders:
            candidate = str(folder.joinpath(*parts[start:]))
            if is_there(candidate):
                return candidate
    return path


def is_there(path: str) -> bool:
    """Return whether a path names a file or folder, or matches some."""
    with contextlib.suppress(OSError):  # such as another user's home folder
        return bool(matching_paths(os.path.expanduser(path)))
    return False


def with_moved_code(read: Callable[[str], T], text: str, place: Path | str) -> T:
    """Return what a function reads from a stored experiment, whose modules may now lie around the folder ``place``."""
    try:
        return read(text)
    except ConfigError:
        if not code_folders(text):
            raise
        with contextlib.suppress(ConfigError), looked_for_in(*_code_places(code_folders(text), place)):
            return read(without_folders(text))
        raise


def _code_places(folders: Sequence[str], place: Path | str) -> list[Path]:
    """Importing runs code, so a folder that every user can write to, such as /tmp, ends the search."""
    homes = list(itertools.takewhile(lambda folder: not folder.stat().st_mode & stat.S_IWOTH, _above(place)))
    below = [home / Path(folder).name for home in homes for folder in folders]  # such as src
    return [*homes, *filter(os.path.isdir, below)]


def _above(place: Path | str) -> list[Path]:
    """The folders that hold a result's folder, the nearest first; none for a URL."""
    if not place or "://" in str(place):
        return []
    return [folder for folder in Path(os.path.abspath(place)).parents if os.path.isdir(folder)]
