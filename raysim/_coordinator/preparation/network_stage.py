"""A stage of ``prepare``: builds the network, and checks that it can train."""

from __future__ import annotations

import functools
import warnings
from typing import NamedTuple

import torch
from torch import nn

from raysim._clients.hardware import memory_estimate
from raysim._clients.hardware.network_size import counted_first, size_of
from raysim._clients.neural_network.buffers_and_frozen_weights import SharedState
from raysim._clients.neural_network.classifier_outputs import Scores
from raysim._clients.neural_network.client_view import find_head
from raysim._clients.neural_network.copying import copy_network, require_plain_layers, use_torch_kernels
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.round_plan import (
    Shards,
)
from raysim._clients.worker import share_initial
from raysim._coordinator.preparation import minimum_memory
from raysim._coordinator.preparation.client_kinds import require_fixed_rows
from raysim._coordinator.preparation.device import device_of
from raysim._coordinator.preparation.network_choice import network_of, or_plain_copies, state_of_rows
from raysim._coordinator.preparation.resume_choices import ResumeChoices
from raysim._core.interfaces import Dataset
from raysim._core.warning_categories import TrainingWarning
from raysim._experiment.simulation import Simulation


class Networks(NamedTuple):
    """The network as the model builds it, raysim's copy of it, and that as a function which has passed its checks."""

    given: nn.Module
    module: nn.Module
    function: NetworkFunction


def build_network(
    sim: Simulation, dataset: Dataset, shards: Shards, resumed: ResumeChoices | None, found: SharedState
) -> Networks:
    """Build and check the network. ``found`` is what earlier attempts have added to its rows."""
    given = _fitting_model(sim, dataset, shards)
    module = copy_network(given)
    state = state_of_rows(sim, module, found)
    if state is None and not resumed and not sim.local.is_own:
        with or_plain_copies(sim, state):
            require_plain_layers(given)
    require_fixed_rows(sim, state)
    use_torch_kernels(module)
    network = network_of(sim, module, dataset, resumed.network if resumed else None, state)
    share_initial(network, module)
    return Networks(given, module, network)


def warn_of_second_softmax(sim: Simulation, network: NetworkFunction) -> None:
    """Warn if a network returns probabilities, and the loss takes them for logits."""
    if not network.loss.outputs_per_class or type(network.loss).__module__.partition(".")[0] != "raysim":
        return
    if sim.local.train or sim.loss or not _may_squash(network.module):
        return
    if find_head(network).scores in (Scores.PROBABILITIES, Scores.SIGMOIDS):
        warnings.warn(
            "The network ends in a softmax or a sigmoid, but the default loss takes logits and applies a softmax "
            "itself, so training will be poor. Remove that last layer, or use nn.LogSoftmax.",
            TrainingWarning,
            stacklevel=2,
        )


def _may_squash(module: nn.Module) -> bool:
    """Return whether a network names a softmax or sigmoid. Only then is it worth a call to see how it ends."""
    kinds = {type(layer) for layer in module.modules() if not type(layer).__module__.startswith("raysim.")}
    codes = (getattr(kind.forward, "__code__", None) for kind in kinds)
    names = {name for code in codes if code for name in code.co_names}
    return not names.isdisjoint(("softmax", "sigmoid", "Softmax", "Sigmoid"))


def _fitting_model(sim: Simulation, dataset: Dataset, shards: Shards) -> nn.Module:
    """Build the network, unless it or its checks would pass the memory."""
    minimum_memory.require_window(dataset)
    require = functools.partial(minimum_memory.require_for_checks, dataset.outputs)
    with counted_first(lambda: sim.model.build(dataset), require):
        given = sim.given_model(dataset)
    require(size_of(given.parameters()))
    minimum_memory.require_trials(sim.model, given, dataset)
    # The checks may take hours on long windows, so a step that is sure to run here is refused before them.
    batch = minimum_memory.largest_batch(sim.local, shards.sizes_N)
    needed = minimum_memory.least_step(sim.model, given, dataset, sim.local, batch)
    too_large = (
        needed * min(1, minimum_memory.SHORTENED / batch) > memory_estimate.physical()
        and not sim.placement.actors
    )
    if too_large and (device_of(sim.placement) == "cpu" or not torch.cuda.is_available()):
        minimum_memory.require_step(needed, dataset, batch)
    return given
