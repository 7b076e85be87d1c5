"""Finds the data and code of a stored experiment after its project's folder has moved.

A stored experiment has absolute paths. If one leads nowhere, its end is looked up in the folders that hold the result,
and in the current folder. Such a file is compared with the recorded digests before a run trains on it.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar, cast

from raysim._core.files.file_paths import matching_paths, with_paths
from raysim._core.plugin import ConfigError, Plugin
from raysim._core.user_code.code_header import code_folders, without_code
from raysim._core.user_code.import_paths import looked_for_in, never_from, remember_imports
from raysim._core.user_code.search_folders import code_places, folders_above
from raysim._experiment.config.reading import changed_code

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
    folders = [*folders_above(place), Path.cwd()]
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
    """Return what a function reads from a stored experiment: a part, or a sweep. The caller compares the digests.

    The modules around the folder ``place`` come first, as in a copy of the project. If they are not the recorded ones,
    they may just have the same names, and the recorded folders are tried.
    """
    near = code_places(text, place)
    for folders in (near, code_folders(text)) if near else ():
        forget = remember_imports()
        with contextlib.suppress(ConfigError), looked_for_in(*folders):
            found = read(without_code(text))
            if not changed_code(text, cast("Plugin", getattr(found, "base", found))):
                return found
        forget()
    with looked_for_in(*near):
        return read(without_code(text))


def only_opening(place: Path | str) -> contextlib.AbstractContextManager[None]:
    """Return a context that imports nothing from a run's folder, nor from its study's, unless the user works there."""
    if not isinstance(place, Path):
        return never_from(None)
    run = place.resolve()
    folders = [run.parent, run] if (run / "study_variant.json").exists() else [run]
    return never_from(next((folder for folder in folders if not Path.cwd().is_relative_to(folder)), None))
