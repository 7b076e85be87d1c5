"""Says by which backend an experiment's clients will train, and what keeps it from the compiled loops."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import LoopWarning
from raysim._report.column_formatting import format_count
from raysim._tools.doctor.diagnosis import Diagnosis

if TYPE_CHECKING:
    from raysim._clients.client_kinds import Kinds
    from raysim._experiment.simulation import Simulation


def examine(simulation: Simulation, here: bool) -> list[Diagnosis]:
    """Check an experiment as a run does before round 1.

    Args:
        simulation: the experiment.
        here: whether it will run on this machine; otherwise its data may be missing here.
    """
    from raysim._clients.backend_choice import median_batch_size
    from raysim._clients.backends.fused_choice import reason_to_avoid_fused
    from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
    from raysim._coordinator.prepare import prepare

    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            prepared = prepare(simulation, try_rule=why_rule_may_fail_on_gpu)
            if here:
                prepared.require_step()
    except (ConfigError, DataError) as error:
        return [Diagnosis("problem", "experiment", str(error))] if here else []
    texts = dict.fromkeys(str(w.message) for w in caught if issubclass(w.category, UserWarning))
    what, execution, advice = f"clients train with the backend {prepared.backend!r}", simulation.execution, ""
    if prepared.backend == "fastest" or len(prepared.backends) > 1:
        timing = f"will time the backends {', '.join(prepared.backends)}"
        what = f"the run {timing}" if prepared.backend == "fastest" else f"{what}; a long run {timing}"
    elif prepared.backend == "own":
        what += ": one after the other, by your own code"
    elif prepared.backend == "private":
        what += ": with clipped gradients of single examples, and noise"
    elif prepared.backend != "fused" and prepared.device == "cpu" and execution.precision != "bfloat16":
        local = prepared.local
        failed = any(each.category is LoopWarning for each in caught)
        if reason := reason_to_avoid_fused(
            prepared.network, local, median_batch_size(prepared.shards, local)
        ):
            what += f", not 'fused': {reason}"
        elif execution.form != "auto":
            advice = (
                "The backend 'fused' can train this network too; execution.backend=auto takes the faster one."
            )
        elif not failed:
            what += ", not 'fused': a round is too short for loading compiled loops to pay"
    found = (
        _report_backend_per_kind(prepared.kinds)
        if prepared.kinds
        else Diagnosis("ok", "backend", what, advice)
    )
    return [found, *(Diagnosis("warning", "experiment", text) for text in texts)]


def _report_backend_per_kind(kinds: Kinds) -> Diagnosis:
    each = [
        f"{format_count(int(number), 'client')} with {kind.name} ({len(kind.columns_K):,} numbers, "
        f"backend {checked.backend!r})"
        for kind, checked, number in zip(kinds, kinds.checked, kinds.clients_G, strict=True)
    ]
    return Diagnosis("ok", "backend", "; ".join(each))
