"""Builds and checks the network of each kind of client, and assigns every client a kind."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from torch import nn

from raysim._clients.client_kinds import CheckedNetwork, Kinds
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._clients.match_client_names import ClientRoster
from raysim._clients.neural_network import buffers_and_frozen_weights
from raysim._clients.neural_network.checks.trial_training_step import CachedNetworkFacts
from raysim._clients.neural_network.copy_network import copy_network
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.row_layout import Layout
from raysim._clients.worker import share_initial_parameters
from raysim._coordinator.preparation.network_call_mode import network_of
from raysim._core.client_kinds import Kind, ModelWithKinds, assign_kinds
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import TrainingWarning

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


class ClientKindNetwork(NamedTuple):
    """A kind with its checked network, its backend, its clients per block, and its operations on one example."""

    kind: Kind
    network: NetworkFunction
    backend: str
    block: int
    flops: int


def reject_added_state_tensors(
    sim: Simulation, state: buffers_and_frozen_weights.ExtraStateTensors | None
) -> None:
    """Refuse tensors that have joined the rows during training, since no kind has columns for them."""
    names = (*state.unfrozen, *state.averaged) if state else ()
    if names and isinstance(sim.model, ModelWithKinds):
        raise ConfigError(
            f"Local training changes the model's '{names[0]}', but with {type(sim.model).__name__} clients share only "
            "trainable parameters and the statistics of batch normalisation. Make it a trainable nn.Parameter."
        )


def build_client_kind_networks(
    sim: Simulation,
    dataset: Dataset,
    module: nn.Module,
    server: NetworkFunction,
    execution: Callable[[str | None, nn.Module, NetworkFunction], tuple[str, int, list[str]]],
    recorded: Sequence[tuple[CachedNetworkFacts, str]],
) -> list[ClientKindNetwork]:
    """Return the clients' networks with the server's initial values; [] if all clients have the server's.

    Args:
        sim: the experiment.
        dataset: its data.
        module: the server's network.
        server: the same as a function.
        execution: chooses the backend and the block of a network, given the backend that it began with.
        recorded: facts and backend of each kind, if the run is resumed.
    """
    if not isinstance(sim.model, ModelWithKinds):
        return []
    with global_random_generators.seed_generators_inside(sim.seed, "kinds"):
        kinds = sim.model.kinds(dataset, copy_network(module))
    initial_P = server.initial()
    built = []
    for number, kind in enumerate(kinds):
        known, begun = recorded[number] if len(recorded) == len(kinds) else (None, None)
        own = copy_network(kind.module)
        network = network_of(sim, own, dataset, known, server.facts.state)
        _validate_submodel_indices(kind, network, server)
        buffers_and_frozen_weights.load(own, network.unflatten_parameters(initial_P[kind.columns_K]))
        network = network_of(sim, own, dataset, CachedNetworkFacts(network.facts), server.facts.state)
        share_initial_parameters(network, own)
        Layout(network).local(sim.local)  # refuses settings for layers that the network does not have
        backend, block, _ = execution(begun, own, network)
        flops = 0 if network.facts.uncalled else training_flops(network, dataset)
        built.append(ClientKindNetwork(replace(kind, module=own), network, backend, block, flops))
    return built


def _validate_submodel_indices(kind: Kind, network: NetworkFunction, server: NetworkFunction) -> None:
    columns_K = kind.columns_K
    trained = network.P - network.statistics
    distinct = len(columns_K) == len(columns_K.unique()) == network.P
    inside = distinct and columns_K.min() >= 0 and columns_K.max() < server.P
    statistic_K = columns_K >= server.P - server.statistics
    if not inside or statistic_K[:trained].any() or not statistic_K[trained:].all():
        raise ConfigError(
            f"The network {kind.name} has {trained} parameters and {network.statistics} running statistics. Its "
            "Kind.columns_K must give each its own column of the same sort in the server's row."
        )


def assign_client_kinds(
    sim: Simulation, built: list[ClientKindNetwork], P: int, speed_N: np.ndarray, roster: ClientRoster
) -> Kinds:
    """Return the kinds of a run whose server has P parameters, and whose devices have these speeds."""
    assert isinstance(sim.model, ModelWithKinds)
    cost_G = np.array([each.flops for each in built], float)
    if not cost_G.all():  # some operations cannot be counted
        cost_G = np.array([each.network.P for each in built], float)
    checked = []
    for each in built:
        network = each.network
        shapes = tuple(network.shapes)
        names = tuple(network.names)
        checked.append(CheckedNetwork(network.facts, each.backend, shapes, network.statistics, names))
    kind_N = assign_kinds(sim.model, cost_G, speed_N, sim.seed, roster.in_order)
    kinds = Kinds(tuple(each.kind for each in built), tuple(checked), kind_N, cost_G / cost_G.max(), P)
    if not kinds.holders().all() and not kinds.clients_G.all():
        warnings.warn(
            f"None of the {len(kind_N)} clients has the network {kinds[int(kinds.clients_G.argmin())].name}, and some "
            f"of the server's weights are never trained. Change {type(sim.model).__name__}.shares.",
            TrainingWarning,
            stacklevel=3,
        )
    return kinds
