"""Says in which form an experiment's clients will train, and what keeps it from the compiled loops."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

from raysim.core.interfaces import DataError
from raysim.core.plugin import ConfigError
from raysim.doctor.finding import Finding

if TYPE_CHECKING:
    from raysim.simulation import Simulation


def examine(simulation: Simulation, here: bool) -> list[Finding]:
    """Check an experiment as a run does before round 1.

    Args:
        simulation: the experiment.
        here: whether it will run on this machine; otherwise its data may be missing here.
    """
    from raysim.engine.execution import sizes_of
    from raysim.engine.fused_choice import against_fused
    from raysim.runtime.prepare import prepare

    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            ready = prepare(simulation)
    except (ConfigError, DataError) as error:
        return [Finding("problem", "experiment", str(error))] if here else []
    what, execution, advice = f"clients train in the form {ready.form!r}", simulation.execution, ""
    if ready.form == "fastest":
        what = f"the run will time the forms {', '.join(ready.forms)}"
    elif ready.form != "fused" and ready.device == "cpu" and execution.precision != "bfloat16":
        sizes = sizes_of(ready.shards, simulation.local, ready.cohort, simulation.rule.waits)
        if reason := against_fused(ready.network, simulation.local, *sizes):
            what += f", not 'fused': {reason}"
        elif execution.form != "auto":
            advice = "With execution.form=auto they would train in the faster form 'fused'."
    texts = dict.fromkeys(str(w.message) for w in caught if issubclass(w.category, UserWarning))
    return [Finding("ok", "form", what, advice), *(Finding("warning", "experiment", text) for text in texts)]
