"""A stage of ``prepare``: builds the network, and checks that it can train."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from torch import nn

from raysim._clients.client_blocks import (
    Shards,
)
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
from raysim._clients.neural_network.copy_network import (
    copy_network,
    deep_copy,
    disable_hub_kernels,
    reject_unsupported_layers,
    with_layers_in_training_mode,
)
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.train_eval_modes import layers_of_trained_blocks
from raysim._clients.worker import share_initial_parameters
from raysim._coordinator.preparation.build_client_networks import reject_added_state_tensors
from raysim._coordinator.preparation.network_call_mode import (
    fall_back_to_plain_copies,
    initial_shared_state,
    network_of,
)
from raysim._coordinator.preparation.settings_from_checkpoint import ResumeChoices
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim.data.augmentations.augmentation import Augmented
from raysim.data.augmentations.resized_crop import crop_sizes


class BuiltNetwork(NamedTuple):
    """The network as the model builds it, raysim's copy of it, and that as a function which has passed its checks."""

    given: nn.Module
    module: nn.Module
    function: NetworkFunction


def build_network(
    sim: Simulation,
    build: Callable[[], nn.Module],
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    found: ExtraStateTensors,
) -> BuiltNetwork:
    """Build and check the network. ``found`` is what earlier attempts have added to its rows."""
    given = build()
    check = lambda names: _copy_and_check(
        sim, with_layers_in_training_mode(given, names), dataset, shards, resumed, found
    )
    if resumed and resumed.network:
        return check(resumed.network.facts.switched)
    built = check(())
    network = built.function
    if resumed or sim.local.is_own or not network.held:  # a training function sets the modes itself
        return built
    # Only the checks tell which blocks get a gradient, so they run again if the mode of one changes.
    shown = deep_copy(built.module, share_frozen=True)
    shown.train()
    if names := layers_of_trained_blocks(
        built.module, set(network.columns) - set(network.facts.unused), shown
    ):
        del built, network, shown  # they may be large
        built = check(names)
        built.function.set_facts(replace(built.function.facts, switched=names))
    return built


def _copy_and_check(
    sim: Simulation,
    given: nn.Module,
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    found: ExtraStateTensors,
) -> BuiltNetwork:
    module = copy_network(given)
    if not resumed and shards.number > 1:
        _reject_sync_batch_norm(module)
    state = initial_shared_state(sim, module, found)
    if state is None and not resumed and not sim.local.is_own:
        with fall_back_to_plain_copies(sim, state):
            reject_unsupported_layers(given)
    reject_added_state_tensors(sim, state)
    disable_hub_kernels(module)
    network = network_of(sim, module, dataset, resumed.network if resumed else None, state)
    share_initial_parameters(network, module)
    return BuiltNetwork(given, module, network)


def require_network_takes_crops(sim: Simulation, network: NetworkFunction, dataset: Dataset) -> None:
    """Raise ConfigError if ``RandomResizedCrop`` gives training images a size on which the network fails."""
    parts = dataset.augment.parts if isinstance(dataset.augment, Augmented) else ()
    sizes = crop_sizes(parts)
    if not sizes or sim.local.train:  # a training function may resize them again
        return
    x_n = as_tensor(dataset.x_train[:2])
    resized_n = nn.functional.interpolate(x_n, sizes[-1])
    try:
        network.eval_outputs(network.initial(), resized_n)
    except (RuntimeError, ValueError, AssertionError) as error:
        raise ConfigError(
            f"RandomResizedCrop.size is {sizes[-1]}, but the network takes only images of the stored size, "
            f"{x_n.shape[-2]} x {x_n.shape[-1]}. Leave size out, or use a network with adaptive pooling."
        ) from error


def _reject_sync_batch_norm(module: nn.Module) -> None:
    for name, layer in module.named_modules():
        if isinstance(layer, nn.SyncBatchNorm) and layer.training:
            raise ConfigError(
                f"The model's layer '{name}' is a SyncBatchNorm, but clients cannot share the statistics of a batch. "
                "Workers that average in every step compute the same as one client with the whole batch, so use one: "
                "partition=IID(1). To let each client normalise by its own examples, use nn.BatchNorm1d or 2d."
            )
