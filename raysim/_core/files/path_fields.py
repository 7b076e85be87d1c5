"""Paths of files as fields of an experiment.

A field ``PathText`` is a path. Relative paths are resolved once, when the experiment is read: against its file's
folder by ``resolve_paths_in_folder``, and against the current folder by ``make_field_paths_absolute``.
"""

from __future__ import annotations

import contextlib
import dataclasses
import filecmp
import functools
import glob
import os
import typing
import warnings
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Annotated, Any, TypeGuard, TypeVar

from pydantic import BeforeValidator
from pydantic_core import core_schema

from raysim._core.files.case_insensitive_suffixes import add_suffix, case_insensitive_glob
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.job_input_cache import file_as_of_job_start
from raysim._core.placement import SUBMITTED
from raysim._core.plugin import ConfigError, DataError, Plugin, field_types
from raysim._core.warning_categories import DataWarning

P = TypeVar("P", bound=Plugin)

_RULE: ContextVar[Callable[[str], str] | None] = ContextVar("rule", default=None)


# ---- fields ----------------------------------------------------------------------------------------------------------


class PathFieldMarker:
    """Marks a field that is a path: ``Annotated[str, Located]``."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        """Apply the rule of ``enforce_path_rule`` when pydantic checks such a field."""
        return core_schema.no_info_after_validator_function(_apply_path_rule, handler(source))


def path_to_str(value: Any) -> Any:
    """Return a ``pathlib.Path`` as text, and anything else unchanged."""
    return os.fspath(value) if isinstance(value, os.PathLike) else value


PathText = Annotated[str, BeforeValidator(path_to_str), PathFieldMarker]
"""A path as text, which YAML can hold, also given as a ``pathlib.Path``. ``~`` is the home folder."""


@contextlib.contextmanager
def enforce_path_rule(rule: Callable[[str], str]) -> Iterator[None]:
    """Check every path of the experiments that are read inside, before any file is accessed.

    Args:
        rule: returns the path to use, or raises ValueError with what is allowed.
    """
    token = _RULE.set(rule)
    try:
        yield
    finally:
        _RULE.reset(token)


def is_path_rule_active() -> bool:
    """Return whether the experiment that is being read is inside ``enforce_path_rule``."""
    return _RULE.get() is not None


def _apply_path_rule(value: Any) -> Any:
    rule = _RULE.get()
    return rule(value) if rule and isinstance(value, str) else value


def is_path_annotation(hint: Any) -> bool:
    """Return whether a field's annotation marks it as a path."""
    return PathFieldMarker in getattr(hint, "__metadata__", ()) or any(
        map(is_path_annotation, typing.get_args(hint))
    )


def paths_in_experiment(plugin: Plugin) -> list[str]:
    """Return all paths in an experiment."""
    listed = []
    for name, hint in field_types(type(plugin)).items():
        value = getattr(plugin, name)
        for part in value if isinstance(value, tuple) else (value,):
            listed += [part] if isinstance(part, str) and is_path_annotation(hint) else []
            listed += paths_in_experiment(part) if isinstance(part, Plugin) else []
    return listed


# ---- files -----------------------------------------------------------------------------------------------------------


def matching_paths(path: Path | str) -> list[Path]:
    """Return the file or folder at a path, or the sorted matches if it is a pattern (``sales/*.parquet``).

    Megatron names a file of tokens and its index by their common prefix, which gives both.
    """
    path = Path(path)
    pair = [add_suffix(path, ".bin"), add_suffix(path, ".idx")]
    if not path.exists() and all(map(os.path.isfile, pair)):
        return pair
    return [path] if path.exists() else [Path(name) for name in sorted(glob.glob(str(path), recursive=True))]


def require_existing_file(path: str, advice: str) -> Path:
    """Return the file at a path; within a job, as it was when that began.

    Raises:
        DataError: there is none; the message has the full path and ``advice``.
    """
    file = file_as_of_job_start(expand_user_path(path))
    if not file.is_file():
        raise DataError(f"No file at {file.absolute()} (from the path {path!r}). {advice}")
    return file


def require_matching_files(path: str, advice: str) -> list[Path]:
    """Return what ``matching_paths`` finds at a path; errors as for ``require_existing_file``."""
    _warn_of_case_mismatch(expand_user_path(path))
    files = [
        file_as_of_job_start(file) for file in matching_paths(file_as_of_job_start(expand_user_path(path)))
    ]
    if not files:
        raise DataError(f"No file at {expand_user_path(path).absolute()} (from the path {path!r}). {advice}")
    return files


def _warn_of_case_mismatch(pattern: Path) -> None:
    """Warn if *.csv misses a file such as NORTH.CSV. Patterns stay as exact as those of a shell."""
    if pattern.exists() or not pattern.suffix[1:].isalnum():
        return
    wider = pattern.with_suffix(case_insensitive_glob(pattern.suffix))
    if missed := set(matching_paths(wider)).difference(matching_paths(pattern)):
        warnings.warn(
            f"{pattern} does not match {min(missed)}, whose suffix differs in letter case. To read such files too, "
            f"write {wider.name}.",
            DataWarning,
            stacklevel=3,
        )


# ---- relative paths --------------------------------------------------------------------------------------------------


def resolve_paths_in_folder(plugin: P, folder: Path) -> P:
    """Return a copy whose relative paths lead to files beside the experiment's file, if there are such files.

    Other relative paths stay relative to the current folder.

    Args:
        plugin: the experiment.
        folder: the folder of its file.

    Raises:
        ConfigError: a different file of the same name is in the current folder.
    """
    return _map_paths(plugin, functools.partial(_resolve_in_folder, folder))


def make_field_paths_absolute(plugin: P) -> P:
    """Return a copy whose relative paths are absolute, from the current folder."""
    return _map_paths(plugin, lambda path, *_: _to_absolute_path(path) if _is_relative_path(path) else path)


def with_mapped_paths(plugin: P, change: Callable[[str], str]) -> P:
    """Return a copy in which a function has changed every path."""
    return _map_paths(plugin, lambda path, *_: change(path))


def resolve_single_path(path: str, where: str, folder: Path | None = None) -> str:
    """Return a single path as ``resolve_paths_in_folder`` and ``make_field_paths_absolute`` would make it.

    Args:
        path: the path.
        where: its field, for messages.
        folder: the folder of the experiment's file; None if there is no file.
    """
    if not _is_relative_path(path):
        return path
    return _to_absolute_path(path if folder is None else _resolve_in_folder(folder, path, where, False))


def _to_absolute_path(path: str) -> str:
    """In a submitted job paths stay relative: its uploaded folder is in another place in each attempt."""
    return path if SUBMITTED in os.environ else str(Path(path).absolute())


def _is_relative_path(path: str) -> bool:
    return bool(path) and not path.startswith("~") and "://" not in path and not Path(path).is_absolute()


def _resolve_in_folder(folder: Path, path: str, where: str, default: bool) -> str:
    """Return the path of a file beside the experiment's, if it exists. For a default, the current folder wins."""
    beside, current = folder.absolute() / path, Path(path)
    if not _is_relative_path(path) or not matching_paths(beside) or (default and matching_paths(current)):
        return path
    if matching_paths(current) and not _have_same_content(matching_paths(beside), matching_paths(current)):
        raise ConfigError(
            f"{where} is {path!r}, and there are two files of that name: {beside} beside the experiment's file, and "
            f"{current.absolute()} in the current folder. Write the absolute path of the one you mean."
        )
    return str(beside)


def _have_same_content(files: list[Path], others: list[Path]) -> bool:
    """Return whether two lists have the same files, or files with the same content."""
    same = lambda a, b: a.samefile(b) or (a.is_file() and b.is_file() and filecmp.cmp(a, b, shallow=False))
    return len(files) == len(others) and all(map(same, files, others))


def _map_paths(plugin: P, change: Callable[[str, str, bool], str]) -> P:
    """Return a copy with all paths changed; the experiment itself if none changes.

    Args:
        plugin: the experiment, or a part of it.
        change: a function (path, field, whether it is the field's default) -> path.
    """
    changes: dict[str, Any] = {}
    for field in dataclasses.fields(plugin):  # type: ignore[arg-type]  # every plug-in is a dataclass
        value = getattr(plugin, field.name)
        if isinstance(value, (str, tuple)) and is_path_annotation(field_types(type(plugin))[field.name]):
            where, default = f"{type(plugin).__name__}.{field.name}", value == field.default
            each = tuple(change(path, where, default) for path in _paths_as_tuple(value))
            new = each[0] if isinstance(value, str) else each
            changes |= {field.name: new} if new != value else {}
            continue
        new = _map_nested_paths(value, change)
        changes |= {} if new is value else {field.name: new}
    return dataclasses.replace(plugin, **changes) if changes else plugin  # type: ignore[type-var]


def _paths_as_tuple(value: str | tuple[str, ...]) -> tuple[str, ...]:
    """Return the paths in a field, which has one or a list of them."""
    return (value,) if isinstance(value, str) else value


def _map_nested_paths(value: Any, change: Callable[[str, str, bool], str]) -> Any:
    if isinstance(value, Plugin):
        return _map_paths(value, change)
    if isinstance(value, tuple) and any(isinstance(part, Plugin) for part in value):
        new = tuple(_map_nested_paths(part, change) for part in value)
        return value if all(a is b for a, b in zip(new, value, strict=True)) else new
    return value


def with_moved_paths(recorded: P, current: P) -> P:
    """Return a recorded experiment with the paths of the current one, where they may be the same file in a new place.

    Args:
        recorded: the recorded experiment, perhaps from another folder or machine.
        current: the current one.
    """
    changes: dict[str, Any] = {}
    if type(recorded) is not type(current):
        return recorded
    for name, hint in field_types(type(recorded)).items():
        old, new = getattr(recorded, name), getattr(current, name)
        if isinstance(old, Plugin) and isinstance(new, Plugin):
            changes[name] = with_moved_paths(old, new)
        elif isinstance(old, (str, tuple)) and isinstance(new, type(old)) and is_path_annotation(hint):
            olds, news = _paths_as_tuple(old), _paths_as_tuple(new)
            if len(olds) == len(news) and all(
                a == b or _is_possibly_moved_file(a, b) for a, b in zip(olds, news, strict=True)
            ):
                changes[name] = old if old == new else new
        elif _is_component_tuple(old) and _is_component_tuple(new) and len(old) == len(new):
            each = tuple(map(with_moved_paths, old, new))
            changes[name] = old if all(a is b for a, b in zip(each, old, strict=True)) else each
    changes = {name: new for name, new in changes.items() if new is not getattr(recorded, name)}
    return dataclasses.replace(recorded, **changes) if changes else recorded  # type: ignore[type-var]


def _is_component_tuple(value: Any) -> TypeGuard[tuple[Plugin, ...]]:
    return isinstance(value, tuple) and bool(value) and all(isinstance(part, Plugin) for part in value)


def _is_possibly_moved_file(old: str, new: str) -> bool:
    """Return whether the names agree and the old path was relative, or has no file any more."""
    if Path(old).is_absolute():
        return Path(old).name == Path(new).name and not matching_paths(old)
    parts = Path(old).parts
    return bool(parts) and Path(new).absolute().parts[-len(parts) :] == parts
