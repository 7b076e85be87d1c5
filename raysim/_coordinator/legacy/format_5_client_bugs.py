"""What the releases up to format 5 got wrong with clients: their names, loaders, functions, weights and flops."""

from __future__ import annotations

import types
from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._clients.match_client_names import ClientRoster
from raysim._clients.user_training import generator_seeding
from raysim._clients.user_training.reachable_objects import walk_reachable_objects
from raysim._coordinator.measuring.guessed_loss_check import has_cross_example_dependence
from raysim._coordinator.prepare import PreparedExperiment
from raysim._exchange.clock.base_classes import Availability, Distribution
from raysim._exchange.clock.devices import device_table_indices
from raysim._exchange.evaluation.choose_held_out_examples import training_client_mask
from raysim._exchange.evaluation.client_names import build_client_roster, client_names_from_owners
from raysim.data import Arrays, Npz, OnDisk, Text
from raysim.data.pytorch.loader_index_ranges import GivenLoaders
from raysim.data.user_data import OwnData

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment

_HAD_NO_NAMES = (Arrays, Npz, OnDisk, OwnData, Text)


def format_5_client_matching_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield the faults that a run had."""
    sim, dataset = prepared.simulation, prepared.setup.dataset
    roster = build_client_roster(
        dataset, prepared.shards, training_client_mask(sim.evaluation, prepared.shards, sim.seed)
    )
    if any(
        _has_misordered_client_table(part, prepared, roster)
        for part in (vars(sim.devices).values() if sim.devices else ())
    ):
        yield "clients got the devices of a table by their positions, and not by their names"
    if isinstance(dataset.items, GivenLoaders) and len(dataset.items.train.names) == 1:
        for source in dataset.items.held.values():
            row_N = None if isinstance(source.names, range) else roster.rows_in(list(map(str, source.names)))
            if _is_client_order_changed(row_N, roster):
                yield f"clients got the loaders of Loaders.{source.field} by their positions, and not by their names"
    # Other functions that returned such arrays were warned of while they ran.
    if sim.local.train and _may_call_flower(sim.local.train.code()):
        yield "changes or gradients that a Flower client returned were taken for its weights, if it returned any"
    if sim.devices and sim.devices.flops and not prepared.network.facts.uncalled:
        counts = {training_flops(prepared.network, dataset, as_released) for as_released in (False, True)}
        if len(counts) > 1:
            yield "Devices.flops miscounted some products, such as those of experts or sparse matrices"


def _may_call_flower(code: object) -> bool:
    functions = (value for _, value in walk_reachable_objects(code) if isinstance(value, types.FunctionType))
    return any("flower" in (f.__module__ or "") or "flower" in f.__code__.co_names for f in functions)


def _has_misordered_client_table(part: object, prepared: PreparedExperiment, roster: ClientRoster) -> bool:
    """Return whether a table went by position, where names now give another order."""
    if not isinstance(part, (Distribution, Availability)):
        return False
    if not isinstance(prepared.simulation.data, _HAD_NO_NAMES):
        names_N = client_names_from_owners(prepared.setup.dataset, prepared.shards)
        if names_N is not None and set(names_N) & set(part.names()):
            return False
    row_N = device_table_indices(part, roster)
    if row_N is not None and part.rows() == len(row_N):
        return not np.array_equal(row_N, np.arange(len(row_N)))
    return _is_client_order_changed(row_N, roster)


def _is_client_order_changed(row_N: np.ndarray | None, roster: ClientRoster) -> bool:
    return row_N is not None and not np.array_equal(row_N, np.flatnonzero(roster.trains_M))


def format_5_user_code_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield the faults that a run had. Wrong weights of clients change its data: see ``data_reader_bugs.py``."""
    sim = prepared.simulation
    if sim.local.train and sim.evaluation.function is None and has_cross_example_dependence(prepared):
        yield "a network that takes time as the first axis was measured across the test examples"
    if sim.local.is_own and generator_seeding.find_generators(prepared.setup.module):
        yield "a random generator in the network drew the same numbers for every client and round"
    if _had_unseeded_generators(prepared):
        yield "random generators in a function or deep inside a data set were not seeded"


def _had_unseeded_generators(prepared: PreparedExperiment) -> bool:
    """Return whether the functions or the first client's data reach a generator that was not found."""
    sim = prepared.simulation
    functions = [part.code() for part in (sim.local.train, sim.evaluation.function) if part]
    if any(
        generator_seeding.is_generator(found)
        for found in generator_seeding.find_generators(functions).values()
    ):
        return True
    items = prepared.setup.dataset.items
    if items is None or not functions:
        return False
    found = generator_seeding.find_generators(items(*prepared.shards.start_N[:2].tolist()))
    was_seeded = lambda place: isinstance(place, int) and isinstance(items, GivenLoaders)
    return any(
        generator_seeding.is_generator(each) and not was_seeded(place) for place, each in found.items()
    )
