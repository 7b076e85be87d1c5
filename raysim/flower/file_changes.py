"""Undoes what a trial call of the user's code does to files, in which it may keep a client's state.

Only writes that the user's code asks for are undone. A library's downloads and caches stay, since it may rely on them.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import os
import shutil
import sys
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raysim._core.machine import torch_internals
from raysim._core.user_code.import_paths import is_own

_SAVERS = (
    "os", "pathlib", "shutil", "gzip", "numpy", "pandas", "joblib", "torch.serialization", __name__
)  # fmt: skip
"""Modules through which programs save their state."""
_PATHS = {"os.mkdir": 1, "os.remove": 1, "os.rename": 2, "open": 1}
"""Python's audit events that change files, each with the number of its arguments that are paths."""


class _FileChangeJournal:
    """The paths that were changed, each with a copy of its file, or None if it did not exist."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._copies: dict[Path, Path | None] = {}

    def note(self, name: Any) -> None:
        """Remember a path before it changes."""
        if not isinstance(name, (str, bytes, os.PathLike)) or not _is_called_from_user_code():
            return
        path = Path(os.path.realpath(os.fsdecode(name)))
        if path in self._copies or self._folder in path.parents or (path.exists() and not path.is_file()):
            return
        copy = self._folder / str(len(self._copies))
        self._copies[path] = Path(shutil.copy2(path, copy)) if path.exists() else None

    def undo(self) -> None:
        """Restore the files, and remove new files and new folders that are then empty."""
        for path, copy in sorted(self._copies.items(), reverse=True):
            if copy is not None:
                path.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(copy, path)
            elif path.is_file():
                path.unlink()
            elif path.is_dir() and not any(path.iterdir()):
                path.rmdir()


_journal = contextvars.ContextVar[_FileChangeJournal | None]("journal", default=None)


@contextlib.contextmanager
def undo_file_changes() -> Iterator[None]:
    """Restore the files that the user's code changes in this context, by Python's functions or ``torch.save``."""
    _install_audit_hook()
    open_archive = torch_internals.open_archive  # it writes from C++, without an event
    with tempfile.TemporaryDirectory() as folder:
        journal = _FileChangeJournal(Path(folder).resolve())

        def note_and_open(file: Any) -> Any:
            _on_audit_event("open", (file, "w", os.O_WRONLY))
            return open_archive(file)

        token = _journal.set(journal)
        try:
            with torch_internals.NAMES.replace("open_archive", note_and_open):
                yield
        finally:
            _journal.reset(token)
            journal.undo()


@functools.cache
def _install_audit_hook() -> None:
    sys.addaudithook(_on_audit_event)  # a hook cannot be removed


def _on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
    journal = _journal.get() if event in _PATHS else None
    if journal is None or (event == "open" and not arguments[2] & (os.O_WRONLY | os.O_RDWR)):
        return
    for name in arguments[: _PATHS[event]]:
        journal.note(name)


def _is_called_from_user_code() -> bool:
    """Return whether the user's code has made the current call itself, or through one of ``_SAVERS``."""
    called = __name__
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__", "")
        if is_own(module):
            return any(f"{called}.".startswith(f"{saver}.") for saver in _SAVERS)
        called = module
    return False
