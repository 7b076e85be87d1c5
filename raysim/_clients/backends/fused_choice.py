"""Decide whether the backend ``fused`` is the fastest for an experiment on a CPU, from sizes alone.

Times are counted in floating-point operations of one core. The constants were measured with
``tests/benchmarks/drawn_networks.py`` and with larger networks.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch

from raysim._clients.backends.fused_optimizer_arrays import has_kernel_formula
from raysim._clients.backends.fused_programs import has_kernel_loss, network_stage_graph
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.tracing.layer_descriptions import FROZEN, Convolution, LinearStage, Stage
from raysim._clients.neural_network.tracing.trace_forward import NoStages
from raysim._core.local_training_settings import Local
from raysim._core.plugin import is_per_step_schedule

COMPILED_FROM = 1.5e9
"""Operations in a round, about 30 ms, above which loading compiled loops pays off.

The threshold is per round, not per run: a run that is extended must be bit-identical to one planned that
long.
"""
FROM_THE_LOOP, TINY = 4e8, 1 << 14
"""The same where short rounds would be slower than a loop by hand: in a loop, or with more parameters."""
STEP = 5e7
"""Python's part of a client's step through torch's layers, which the loops save."""
STAGES = 14
"""Stages beyond which that part grows with the network."""
APART = 1.8
"""For each multiplication by a weight, what the loops save in a convolution, and lose in a linear layer."""
PASSES = 24
"""Examples up to which that loss is smaller than torch's passes over a weight, or over one of its moments."""
REORDERING, CACHED, LOADING = 600, 1 << 16, 80
"""Operations to reorder a filter's weight in a step; weights that stay in the cache; to load others for an example."""


def reason_to_avoid_fused(network: NetworkFunction, local: Local, batch: float) -> str:
    """Return why another backend is to train a network on a CPU in rounds of any length; "" if there is none.

    Args:
        network: the network and its loss.
        local: local training.
        batch: examples in a usual batch.
    """
    try:
        stages = network_stage_graph(network).stages
    except NoStages as error:
        return str(error)
    if network.chain and not has_kernel_loss(network):
        return "'inplace' has the gradient of this loss, for which the compiled loops need autograd"
    optimizers = [local.optimizer, *filter(None, (entry.optimizer for entry in local.layers))]
    lr_changes = is_per_step_schedule(local.optimizer.lr) or bool(local.layers)
    part = local.objective or next((o for o in optimizers if not has_kernel_formula(o, lr_changes)), None)
    # The loops can still take the gradients, which pays only in convolutions.
    if part and not any(isinstance(stage, Convolution) for stage in stages):
        return f"the compiled loops have no formula for {type(part).__name__}"
    moments = sum(rows.shape[1] > 1 for rows in local.optimizer.init(torch.zeros(1, 2)).values())
    if _estimate_saving_per_step(stages, batch, moments) <= 0:
        return f"torch's kernels are as fast for layers this large, on batches of {batch:,.0f}"
    return ""


def suits_fused(network: NetworkFunction, local: Local, batch: float, passes: float, otherwise: str) -> bool:
    """Return whether a network is to train in the backend ``fused`` on a CPU.

    Args:
        network: the network and its loss.
        local: local training.
        batch: examples in a usual batch.
        passes: examples that pass through the network in a round.
        otherwise: the backend that would train it.
    """
    least = FROM_THE_LOOP if otherwise == "loop" or network.P > TINY else COMPILED_FROM
    if otherwise == "inplace":  # which has no steps through torch's layers
        return 6 * network.P * passes >= least and not reason_to_avoid_fused(network, local, batch)
    if reason_to_avoid_fused(network, local, batch):
        return False
    products = sum(
        stage.products
        for stage in network_stage_graph(network).stages
        if isinstance(stage, (LinearStage, Convolution))
    )
    work = passes * (6 * products + STEP / max(batch, 1))
    return work >= least


def _estimate_saving_per_step(stages: Sequence[Stage], batch: float, moments: int) -> float:
    """Return the time, in operations, that ``fused`` saves in a client's step; below zero if torch is faster."""
    saved = STEP * max(1, len(stages) / STAGES)
    for stage in stages:
        if isinstance(stage, LinearStage):
            vectors = 1 if stage.weight <= FROZEN else 1 + moments
            saved += APART * stage.products * (PASSES * vectors - batch)
        elif isinstance(stage, Convolution):
            saved += APART * stage.products * batch
            if not stage.is_depthwise:  # three passes multiply by the zeros between groups
                saved -= 6 * (stage.groups - 1) * stage.products * batch
            saved -= stage.weights * (REORDERING + LOADING * batch * (stage.weights > CACHED))
    return saved
