"""Marks functions that read the user's files, which on a cluster only the driver's node may have."""

from __future__ import annotations

import functools
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

from raysim._core.files.path_fields import require_existing_file

P = ParamSpec("P")
T = TypeVar("T")

Caller = Callable[[Callable[[], Any]], Any]
"""Calls a function on the driver's node, and returns its result."""

_caller: ContextVar[Caller | None] = ContextVar("caller", default=None)


def runs_on_driver(function: Callable[P, T]) -> Callable[P, T]:
    """Decorator of a function whose result depends on its arguments and on files alone; see ``route_driver_calls``."""

    @functools.wraps(function)
    def wrapper(*arguments: P.args, **named: P.kwargs) -> T:
        caller = _caller.get()
        if caller is None:
            return function(*arguments, **named)
        with route_driver_calls(None):
            return caller(functools.partial(wrapper, *arguments, **named))

    return wrapper


@contextmanager
def route_driver_calls(caller: Caller | None) -> Iterator[None]:
    """Within this context, calls of marked functions go through ``caller``; None calls them here."""
    token = _caller.set(caller)
    try:
        yield
    finally:
        _caller.reset(token)


def fetch_driver_file(path: str, advice: str) -> Path:
    """Return the file at a path, as ``require_existing_file`` does; on another node than the driver's, a copy of it."""
    caller = _caller.get()
    if caller is None:
        return require_existing_file(path, advice)
    return Path(_copy_to_temp(caller, path, advice).name, Path(path).name)


@functools.cache
def _copy_to_temp(caller: Caller, path: str, advice: str) -> tempfile.TemporaryDirectory[str]:
    folder = tempfile.TemporaryDirectory(prefix="raysim-")
    Path(folder.name, Path(path).name).write_bytes(caller(functools.partial(_read_file_bytes, path, advice)))
    return folder


def _read_file_bytes(path: str, advice: str) -> bytes:
    return require_existing_file(path, advice).read_bytes()
