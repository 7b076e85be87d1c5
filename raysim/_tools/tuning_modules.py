"""The modules of ``raysim.tuning`` that the tools use, each imported when it is first asked for.

Type checkers cannot follow ``raysim.tuning.storage``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import raysim.tuning

if TYPE_CHECKING:
    from tuning.regimes import regimes_config  # noqa: F401
    from tuning.results import caveats, figures, report_from_folder, table  # noqa: F401
    from tuning.search import default_ranges  # noqa: F401
    from tuning.storage import run_cache, run_records, sweep_folder, sweep_metadata, variants_file  # noqa: F401
    from tuning.studies import study_views  # noqa: F401
    from tuning.sweeps import definition, forecast_stages, sweep_config  # noqa: F401
    from tuning.variants import study_tuning_phase  # noqa: F401
    from tuning.vectorised import compare_with_single_runs, run_stack_with_fallback, splittable_stacks  # noqa: F401
else:
    __getattr__ = raysim.tuning.__getattr__
