"""Decides whether raysim calls the network itself, which a run with a training function can do without."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

import torch
from torch import nn

from raysim.core.interfaces import Dataset
from raysim.core.kinds import ModelWithKinds
from raysim.core.plugin import ConfigError
from raysim.core.traits import trait
from raysim.core.unread import why_unread
from raysim.engine.own.named_gpu import names_gpu
from raysim.engine.own.plain_network import function_of
from raysim.models.custom import is_users
from raysim.network.function import NetworkFacts, NetworkFunction
from raysim.network.proof import KnownFacts, prove_network
from raysim.network.shared_state import SharedState
from raysim.network.without_gpu import WithoutGpu
from raysim.runtime.network_choice import or_plain_copies, require_keyed_draws

if TYPE_CHECKING:
    from raysim.simulation import Simulation

_LEFT_TO_FUNCTIONS = (
    "With Local.train and Evaluation.function, raysim calls it only if Simulation.loss is set."
)


def network_of(
    sim: Simulation,
    module: nn.Module,
    dataset: Dataset,
    known: KnownFacts | None,
    state: SharedState | None,
) -> NetworkFunction:
    """Return the checked network, or one that refuses every call; arguments as for ``prove_network``."""
    # Noise can lift an observer's minimum above its maximum, and kinds have no columns for buffers.
    drops_unset = any(stage.covers for stage in sim.uplink) or isinstance(sim.model, ModelWithKinds)
    state = state and replace(state, drops_unset=drops_unset)

    def proved(facts: KnownFacts | None) -> NetworkFunction:
        trains = not sim.local.is_own
        is_for_gpu = torch.cuda.is_available() and names_gpu((module, dataset.loss))  # checks are on the CPU
        on_cpu = WithoutGpu() if is_for_gpu else contextlib.nullcontext()
        with or_plain_copies(sim, state, is_proved=facts is not None), on_cpu:
            return prove_network(
                module, dataset, facts, sim.model.output, trains, state, function_of, require_keyed_draws
            )

    reason = why_unread(dataset)
    if known is not None or not (reason or (sim.local.train and is_users(sim.model))):
        return proved(known)
    evaluates = getattr(sim.evaluation, "function", None) is not None
    if not reason and evaluates and sim.loss is None and not _may_take_series(sim, module, dataset):
        reason = _LEFT_TO_FUNCTIONS
    if not reason:
        try:
            return proved(None)
        except ConfigError as error:
            if sim.loss is not None and not evaluates:  # the user has asked for this measurement
                raise
            reason = str(error)
    facts = NetworkFacts(inputs=dataset.inputs, channels_last=False, state=state, uncalled=reason)
    network = proved(KnownFacts(facts))
    asked = {
        "Devices.flops": sim.devices and sim.devices.flops,
        "Evaluation.metrics": sim.evaluation.metrics,
        "Evaluation.statistics": sim.evaluation.statistics == "reestimated",
    }
    for field, value in asked.items():
        if value:
            network.require_calls(field)
    return network


def _may_take_series(sim: Simulation, module: nn.Module, dataset: Dataset) -> bool:
    """Return whether only a call can tell if batches of the arrays need an axis for the channel."""
    shape = dataset.x_train.shape
    if (
        dataset.items is not None
        or len(shape) != 4
        or shape[1] != 1
        or trait(sim.data, "has_standard_labels")
    ):
        return False
    return not any(isinstance(layer, nn.Conv2d) for layer in module.modules())
