"""Decides whether a vectorised group (a stack) is divisible: its trials give the same bits in any subset of it.

An ordinary stack rounds differently from its parts. The number of its trials decides which clients share a block, and
so the order of their sum; the shapes of the products in training and evaluation; and whether the first layer is
factored. And a number in which the trials differ becomes a column of float32.

In a divisible stack each trial has its own blocks, sums, evaluations and audits. The trials share only what is derived
from the data: cohorts, batches and the products of examples. That is all that compiled loops gain from a stack, since
they train row by row. The other backends gain from larger tensors, so their stacks are never divisible.
"""

from __future__ import annotations

from collections.abc import Sequence

from raysim._clients.backends.fused_programs import has_kernel_loss
from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
from raysim._coordinator.prepare import prepare
from raysim._experiment.simulation import Simulation

from .compare_with_single_runs import unverified_user_components
from .eligibility import stackable
from .vectorise_user_rules import count_client_state_rows, needs_runtime_guard


def is_splittable_config(simulation: Simulation) -> bool:
    """Return whether an experiment's fields allow it. The rows that clients keep lie in one tensor for all trials."""
    keeps_rows = count_client_state_rows(simulation.rule) or simulation.uplink or simulation.local.keep_state
    if keeps_rows or simulation.placement.device == "cuda":
        return False
    return not (stackable([simulation]) or unverified_user_components(simulation))


@use_torch_defaults()
def can_split_bit_exactly(simulations: Sequence[Simulation]) -> bool:
    """Return whether a stack is divisible; if so, each part of it is too. This reads the data."""
    if not all(map(is_splittable_config, simulations)):
        return False
    with threads(simulations[0].placement.threads):
        blocks = set()
        for sim in simulations:
            prepared = prepare(sim, try_rule=why_rule_may_fail_on_gpu)
            if (
                prepared.backend != "fused"
                or not has_kernel_loss(prepared.network)
                or prepared.sizes.kept_client
            ):
                return False
            blocks.add(prepared.block)
    return len(blocks) == 1 or not needs_runtime_guard(
        simulations[0].rule
    )  # such a rule gets the first trial's blocks
