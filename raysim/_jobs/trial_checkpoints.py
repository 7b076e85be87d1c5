"""Where the checkpoints of runs without a folder of their own, such as trials, lie on the driver's node."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

FOLDER = ".checkpoints"
"""The subfolder for checkpoints, which a sweep or a search of regimes has while some of its runs are unfinished."""
STATE = "state"


def checkpoint_folder(root: Path | None, identity: str) -> Path | None:
    """Return the folder below ``root`` for the runs with this identity. The checkpoint is its subfolder ``STATE``."""
    return root and root / FOLDER / hashlib.sha256(identity.encode()).hexdigest()[:24]


def remove_checkpoints(root: Path) -> None:
    """Delete the checkpoints of all unfinished runs in a job's folder."""
    shutil.rmtree(root / FOLDER, ignore_errors=True)
