"""The folder of Numba's cache: next to these files, or in the user's cache.

Numba checks only a function's own file for changes, not the functions that it calls. So each state of these files has
its own folder.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

HERE = Path(__file__).parent


def folder() -> Path | None:
    """The folder for the current state of these files; None if none can be written."""
    sources = b"".join(path.read_bytes() for path in sorted(HERE.rglob("*.py")))
    name = f"raysim-{hashlib.sha256(sources).hexdigest()[:16]}"
    configured = os.environ.get("NUMBA_CACHE_DIR")
    for base in [Path(configured)] if configured else [HERE / "__pycache__", Path.home() / ".cache"]:
        candidate = base / name
        try:
            candidate.mkdir(parents=True, exist_ok=True)
        except OSError:
            continue
        if os.access(candidate, os.W_OK):
            return candidate
    return None


def is_filled() -> bool:
    """Return whether the loops were compiled on this machine before."""
    cache_folder = folder()
    return cache_folder is not None and any(cache_folder.rglob("*.nbc"))
