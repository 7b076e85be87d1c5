"""Where raysim's own files are installed."""

from __future__ import annotations

import sys
from pathlib import Path

PACKAGE = Path(__file__).absolute().parents[2]
"""The folder of the package ``raysim``."""
_MARKER = "part_of_raysim.py"


def tuning_folder() -> Path:
    """Return the folder with the modules of ``raysim.tuning``, whatever else is called ``tuning``.

    It lies beside the package, except in a job on a cluster, where Ray unpacks each into a folder of its own.

    Raises:
        ModuleNotFoundError: it is not installed.
    """
    for parent in (PACKAGE.parent, *sys.path):
        if Path(parent, "tuning", _MARKER).is_file():
            return Path(parent, "tuning").absolute()
    raise ModuleNotFoundError(
        f"raysim's folder tuning is missing from {PACKAGE.parent}. Install raysim again.",
        name="raysim.tuning",
    )
