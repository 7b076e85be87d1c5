"""Hyper-parameter tuning: sweeps, and probes of where larger batches or more clients stop helping.

This package's modules are the files of the folder ``tuning/``. They are loaded under this name, in Ray's workers too,
so a user's own ``tuning.py`` does not get in their way.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from raysim._core.files.install_paths import tuning_folder

__all__ = ["Regimes", "Sweep", "VariantSweep", "sweep"]
__path__ = [str(tuning_folder())]

if TYPE_CHECKING:  # type checkers know the files by their folder only
    from tuning.ray_tune.adaptive_searcher import AdaptiveSearcher as AdaptiveSearcher
    from tuning.regimes import Regimes
    from tuning.studies.study import Study as Study
    from tuning.sweep import Sweep, sweep, sweep_from_yaml
    from tuning.variants.variant_sweep import VariantSweep
else:
    Regimes = import_module(".regimes", __name__).Regimes
    Sweep = import_module(".sweep", __name__).Sweep
    VariantSweep = import_module(".variants.variant_sweep", __name__).VariantSweep
    sweep_from_yaml = import_module(".sweep", __name__).sweep_from_yaml
    sweep = import_module(".sweep", __name__).sweep
    _MODULES = {
        "regimes": ("regimes_config",),
        "results": ("figures", "report_from_folder", "table", "caveats"),
        "search": ("default_ranges", "spaces"),
        "storage": ("run_cache", "run_records", "sweep_folder", "sweep_metadata", "variants_file"),
        "studies": ("study_views",),
        "sweeps": ("definition", "forecast_stages", "sweep_config"),
        "variants": ("study_tuning_phase",),
        "vectorised": ("compare_with_single_runs", "splittable_stacks", "run_stack_with_fallback"),
    }

    def __getattr__(name: str) -> object:
        """Import the modules above, which are in sub-folders. The tools take them from ``_tools/tuning_modules.py``."""
        if name == "AdaptiveSearcher":  # imports Ray, so it is left out of __all__
            return import_module(".ray_tune.adaptive_searcher", __name__).AdaptiveSearcher
        if name == "Study":  # for raysim's tools; users have raysim.Study
            return import_module(".studies.study", __name__).Study
        for folder, modules in _MODULES.items():
            if name in modules:
                return import_module(f".{folder}.{name}", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
