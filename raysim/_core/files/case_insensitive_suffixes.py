"""Finds files whatever the letter case of their suffixes, since some programs write DATA.CSV."""

from __future__ import annotations

import os
from pathlib import Path


def case_insensitive_glob(pattern: str) -> str:
    """Return a glob pattern whose letters match in upper and lower case. It must have no brackets around letters."""
    return "".join(f"[{c.lower()}{c.upper()}]" if c.isalpha() else c for c in pattern)


def add_suffix(path: Path, suffix: str) -> Path:
    """Return a path with a further suffix, which is in upper case if only that file exists."""
    spellings = [Path(f"{path}{suffix}"), Path(f"{path}{suffix.upper()}")]
    return next(filter(os.path.isfile, spellings), spellings[0])
