"""Check paths and folder names that users give, and quote them in the commands that messages suggest."""

from __future__ import annotations

import os
import shlex
import unicodedata
from pathlib import Path
from typing import Any

from raysim._core.plugin import ConfigError, shown

_LONGEST = 248
"""Bytes of a name: file systems allow 255, and the number of the run is appended."""


def expand_user_path(path: Any, what: str = "The path") -> Path:
    """Return a path with ``~`` replaced by the home folder.

    Args:
        path: text or a ``pathlib.Path``.
        what: names the path in messages.

    Raises:
        ConfigError: it is not a path, or there is no such home folder.
    """
    if not isinstance(path, (str, os.PathLike)) or isinstance(os.fspath(path), bytes):
        raise ConfigError(f"{what} must be a path as text or a pathlib.Path, got {shown(path)}.")
    text = os.fspath(path)
    if not text or "\0" in text:
        raise ConfigError(f"{what} {shown(text)} is not a path: it is empty or has a null character.")
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise ConfigError(
            f"{what} {text!r}: this machine has no home folder of that name. Write the folder's full path, or ./{text} "
            "for a name that begins with ~."
        ) from None


def command(*words: Any) -> str:
    """Return a raysim command for a message, with arguments quoted for a shell."""
    return shlex.join(["raysim", *map(str, words)])


def require_valid_folder_name(where: str, name: str) -> None:
    """Check that a name can be a folder's, and does not lead out of the parent folder.

    Args:
        where: the field, for messages.
        name: of a run, study or sweep. It may be empty, and it may have slashes: the run ``lr/0.1`` is written to
            ``runs/lr/0.1-1``.

    Raises:
        ConfigError: the message has what is wrong with the name.
    """
    wrong = (
        "begins with a slash"
        if name.startswith("/")
        else next(filter(None, map(_folder_name_problem, name.split("/"))), "")
    )
    if wrong:
        raise ConfigError(
            f"{where} becomes the name of a folder, but {shown(name)} {wrong}. Use letters and digits. To write "
            "elsewhere, use --folder or run(folder)."
        )


def _folder_name_problem(part: str) -> str:
    """Return what is wrong with a name, or ""."""
    unprintable = [c for c in part if unicodedata.category(c) in ("Cc", "Cs", "Zl", "Zp")]
    if part in (".", ".."):
        return "is another folder"
    if unprintable:
        return f"has the character {unprintable[0]!r}"
    bytes = len(part.encode())
    return f"has {bytes} bytes; the limit is {_LONGEST}" if bytes > _LONGEST else ""
