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

from raysim._core.files.path_fields import matching_paths, with_mapped_paths
from raysim._core.plugin import ConfigError, Plugin
from raysim._core.user_code.find_moved_code import candidate_code_folders, parent_folders
from raysim._core.user_code.import_paths import forbid_imports_from, search_modules_in, snapshot_user_imports
from raysim._core.user_code.yaml_code_header import parse_code_folders, strip_code_header
from raysim._experiment.config.reading import components_with_changed_code

P = TypeVar("P", bound=Plugin)
T = TypeVar("T")


def with_moved_paths(plugin: P, place: Path | str) -> P:
    """Return an experiment, or a part of one, with the new places of its files; ``place`` is the result's folder."""
    return with_mapped_paths(plugin, lambda path: find_moved_file(path, place))


def find_moved_file(path: str, place: Path | str) -> str:
    """Return where a file is now: the match of the longest end of its path. The path itself if there is none."""
    if not path or "://" in path or path_or_glob_exists(path):
        return path
    parts = Path(path).relative_to(Path(path).anchor).parts
    folders = [*parent_folders(place), Path.cwd()]
    for start, first in enumerate(parts):
        if first == "**":  # it would search whole disks
            break
        for folder in folders:
            candidate = str(folder.joinpath(*parts[start:]))
            if path_or_glob_exists(candidate):
                return candidate
    return path


def path_or_glob_exists(path: str) -> bool:
    """Return whether a path names a file or folder, or matches some."""
    with contextlib.suppress(OSError):  # such as another user's home folder
        return bool(matching_paths(os.path.expanduser(path)))
    return False


def read_with_moved_code(read: Callable[[str], T], text: str, place: Path | str) -> T:
    """Return what a function reads from a stored experiment: a part, or a sweep. The caller compares the digests.

    The modules around the folder ``place`` come first, as in a copy of the project. If they are not the recorded ones,
    they may just have the same names, and the recorded folders are tried.
    """
    near = candidate_code_folders(text, place)
    for folders in (near, parse_code_folders(text)) if near else ():
        forget = snapshot_user_imports()
        with contextlib.suppress(ConfigError), search_modules_in(*folders):
            found = read(strip_code_header(text))
            if not components_with_changed_code(text, cast("Plugin", getattr(found, "base", found))):
                return found
        forget()
    with search_modules_in(*near):
        return read(strip_code_header(text))


def forbid_run_folder_imports(place: Path | str) -> contextlib.AbstractContextManager[None]:
    """Return a context that imports nothing from a run's folder, nor from its study's, unless the user works there."""
    if not isinstance(place, Path):
        return forbid_imports_from(None)
    run = place.resolve()
    folders = [run.parent, run] if (run / "study_variant.json").exists() else [run]
    return forbid_imports_from(
        next((folder for folder in folders if not Path.cwd().is_relative_to(folder)), None)
    )
