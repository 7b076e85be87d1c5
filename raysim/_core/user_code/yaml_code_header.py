"""The comments above a stored experiment, which record the user's own code.

A run writes them into its experiment.yaml:

    # Own code: model = nets.Net code:77b2e0...
    # Imported from: /home/me/project
    # Not complete: data.x_train exists in Python only.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable

_OWN_CODE, _FOLDER = "# Own code: ", "# Imported from: "


def python_only_components(text: str) -> str:
    """Return the parts that a stored experiment lacks because they exist in Python only; "" if it is complete."""
    return next(
        (line.partition(" exists in Python only")[0] for line in _header_comments(text, "# Not complete: ")),
        "",
    )


def format_code_header(prints: dict[str, str], folders: Iterable[str]) -> str:
    """Return comments that record the user's own code in an experiment.

    Args:
        prints: fingerprint of each part's code, by its place in the experiment.
        folders: that the code is imported from.
    """
    lines = [f"{_OWN_CODE}{where} = {text}" for where, text in prints.items()]
    return "".join(f"{line}\n" for line in [*lines, *(f"{_FOLDER}{folder}" for folder in folders)])


def parse_code_folders(text: str) -> list[str]:
    """Return the folders that such comments name."""
    return _header_comments(text, _FOLDER)


def strip_code_folders(text: str) -> str:
    """Return a stored experiment without the folders of its code."""
    return "".join(line for line in text.splitlines(keepends=True) if not line.startswith(_FOLDER))


def strip_code_header(text: str) -> str:
    """Return a stored experiment without the folders and the fingerprints of its code."""
    lines = text.splitlines(keepends=True)
    return "".join("#\n" if line.startswith((_FOLDER, _OWN_CODE)) else line for line in lines)


def parse_code_fingerprints(text: str) -> dict[str, str]:
    """Return the fingerprints in such comments, by the place of their code in the experiment."""
    lines = (line.partition(" = ") for line in _header_comments(text, _OWN_CODE))
    return {where: fingerprint for where, _, fingerprint in lines}


def _header_comments(text: str, prefix: str) -> list[str]:
    """Return the rest of each comment at the top of a text that starts with a prefix."""
    head = itertools.takewhile(lambda line: line.startswith("#"), text.splitlines())
    return [line.removeprefix(prefix) for line in head if line.startswith(prefix)]
