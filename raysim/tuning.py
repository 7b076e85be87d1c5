"""Hyper-parameter tuning: sweeps, and probes of where larger batches or more clients stop helping.

This package's modules are the files of the folder ``tuning/``. They are loaded under this name, in Ray's workers too,
so a user's own ``tuning.py`` does not get in their way.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from raysim.files.installed import tuning_folder

__all__ = ["Regimes", "Sweep", "sweep"]
__path__ = [str(tuning_folder())]

if TYPE_CHECKING:  # type checkers know the files by their folder only
    from tuning import definition, papers, run_cache, sweep_folder, sweep_outline  # noqa: F401
    from tuning.earlier import released_fields  # noqa: F401
    from tuning.regimes import Regimes
    from tuning.results import figures, table, verdict  # noqa: F401
    from tuning.sweep import Sweep, sweep
else:
    Regimes = import_module(".regimes", __name__).Regimes
    Sweep = import_module(".sweep", __name__).Sweep
    sweep = import_module(".sweep", __name__).sweep

    def __getattr__(name: str) -> object:
        """Import the modules above that are in sub-folders; type checkers cannot follow those under this name."""
        if name not in ("figures", "released_fields", "table", "verdict"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f".{'earlier' if name == 'released_fields' else 'results'}.{name}", __name__)
