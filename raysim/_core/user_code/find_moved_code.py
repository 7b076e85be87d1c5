"""Where the code of a stored experiment may be, now that its project may have been moved or copied."""

from __future__ import annotations

import itertools
import os
import stat
from pathlib import Path

from raysim._core.user_code.yaml_code_header import parse_code_folders


def candidate_code_folders(text: str, place: Path | str) -> list[Path]:
    """Return the folders to import from: those around the experiment, the nearest first, and then the recorded ones.

    Importing runs code, so a folder that every user can write to, such as /tmp, ends the search.

    Args:
        text: the stored experiment.
        place: the folder that holds it.
    """
    recorded = [Path(folder) for folder in parse_code_folders(text)]
    ends = [
        folder.parts[i:] for folder in recorded for i in range(1, len(folder.parts) + 1)
    ]  # such as src, or none
    homes = itertools.takewhile(
        lambda folder: not folder.stat().st_mode & stat.S_IWOTH, parent_folders(place)
    )
    near = (home.joinpath(*end) for home in homes for end in sorted(ends, key=len, reverse=True))
    return list(dict.fromkeys([*filter(os.path.isdir, near), *recorded]))


def parent_folders(place: Path | str) -> list[Path]:
    """Return the folders that hold a result's folder, the nearest first; none for a URL."""
    if not place or "://" in str(place):
        return []
    return [folder for folder in Path(os.path.abspath(place)).parents if os.path.isdir(folder)]
