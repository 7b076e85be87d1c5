"""Hyper-parameter tuning: sweeps, and probes of where larger batches or more clients stop helping.

This package's modules are the files of the folder ``tuning/``. They are loaded under this name, in Ray's workers too,
so a user's own ``tuning.py`` does not get in their way.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from raysim.files.installed import tuning_folder

__all__ = ["Regimes", "Sweep", "VariantSweep", "sweep"]
__path__ = [str(tuning_folder())]

if TYPE_CHECKING:  # type checkers know the files by their folder only
    from tuning import (  # noqa: F401
        definition,
        expected_work,
        folder_reports,
        run_cache,
        spaces,
        sweep_block,
        sweep_folder,
        sweep_outline,
    )
    from tuning.earlier import released_fields  # noqa: F401
    from tuning.population import agreement, divisible, stack_runs  # noqa: F401
    from tuning.regimes import Regimes, regimes_config  # noqa: F401
    from tuning.results import figures, table, verdict  # noqa: F401
    from tuning.sweep import Sweep, sweep, sweep_in
    from tuning.tune.adaptive_searcher import AdaptiveSearcher as AdaptiveSearcher
    from tuning.variants import for_study, variant_sweep  # noqa: F401
    from tuning.variants.variant_sweep import VariantSweep
else:
    Regimes = import_module(".regimes", __name__).Regimes
    Sweep = import_module(".sweep", __name__).Sweep
    VariantSweep = import_module(".variants.variant_sweep", __name__).VariantSweep
    sweep_in = import_module(".sweep", __name__).sweep_in
    sweep = import_module(".sweep", __name__).sweep
    _FOLDERS = {"released_fields": "earlier", "for_study": "variants", "variant_sweep": "variants"}
    _FOLDERS |= {"regimes_config": "regimes"}
    _FOLDERS |= dict.fromkeys(("figures", "table", "verdict"), "results")
    _FOLDERS |= dict.fromkeys(("agreement", "divisible", "stack_runs"), "population")

    def __getattr__(name: str) -> object:
        """Import the modules above that are in sub-folders; type checkers cannot follow those under this name."""
        if name == "AdaptiveSearcher":  # imports Ray, so it is left out of __all__
            return import_module(".tune.adaptive_searcher", __name__).AdaptiveSearcher
        if name not in _FOLDERS:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f".{_FOLDERS[name]}.{name}", __name__)
