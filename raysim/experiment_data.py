"""The stages of ``Simulation.load``: read the data, add further sets, share them among clients, and poison some."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING

import numpy as np

from raysim.attacks.periods import as_one, poisoned
from raysim.core.common.unread import require_arrays
from raysim.core.interfaces import Data, DataError, Dataset
from raysim.core.plugin import ConfigError
from raysim.data.common import loading, test_sets
from raysim.data.own_function import OwnData
from raysim.data.partitions.names import with_names
from raysim.data.partitions.shifted import shifted, shifts_in
from raysim.data.public import with_public
from raysim.data.pytorch import own_items
from raysim.data.pytorch.given_loaders import GivenLoaders
from raysim.data.pytorch.unreadable import left_unread
from raysim.engine.examples.file_array import LazyArray
from raysim.engine.machine import global_generators, memory
from raysim.engine.round_plan import Shards
from raysim.evaluation.client_names import roster_of
from raysim.evaluation.held_out import hold_out, learnt_from, who_trains
from raysim.evaluation.metric import fit_metrics
from raysim.files.on_driver import on_driver
from raysim.models.custom import is_users
from raysim.rule_fit import warn_of_draws

if TYPE_CHECKING:
    from raysim.simulation import Simulation


def load_data(sim: Simulation, read: Dataset | None) -> tuple[Dataset, Shards]:
    """See ``Simulation.load``."""
    dataset, items = _complete_data(sim, read or _or_unread(sim, _read))
    del read  # its arrays may be replaced by copies
    shards, order = _share_examples(sim, dataset)
    trains_N = who_trains(sim.evaluation, shards, sim.seed)
    fit_shards(sim, shards)
    dataset = loading.stored(dataset, order, sim.data)
    shifts = shifts_in(sim.partition)
    clean = own_items.marks(dataset) if items and (sim.uplink or shifts) else None
    for shift in shifts:
        dataset = shifted(dataset, shift, shards, trains_N, sim.seed)
    dataset = learnt_from(dataset, shards)
    roster = roster_of(dataset, shards, trains_N)
    periods = poisoned(dataset, shards, roster.with_numbers(sim.uplink), sim.seed)
    if isinstance(items, GivenLoaders):
        items.warn_of_batches(sim.local)
        return items.served(dataset, shards, order, roster)
    if items:
        for first, data in periods.items():
            periods[first] = dataclasses.replace(data, items=own_items.served(items, order, data, clean))
    return as_one(periods), shards


def _complete_data(sim: Simulation, read: Dataset) -> tuple[Dataset, own_items.Items | None]:
    """Return the data with their loss, test sets and public examples; and the items for the user's functions."""
    dataset = dataclasses.replace(read, items=None, test_items=None)
    dataset = loading.with_loss(dataset, sim.loss, type(sim.data).__name__)
    trains = getattr(sim.local, "train", None) is not None
    items = own_items.for_training(read, trains, dataset.loss.of_network)
    if getattr(sim.evaluation, "function", None) is not None:
        items = items or own_items.for_training(read, True, dataset.loss.of_network)
        dataset = dataclasses.replace(dataset, test_items=own_items.for_tests(read))
    if not trains:
        require_arrays(dataset, "Local.optimizer", "Use Local.train")
    if sim.evaluation.metrics:
        require_arrays(dataset, "Evaluation.metrics", "Compute them in Evaluation.function")
    dataset = test_sets.added(dataset, sim.evaluation.test_sets, sim.data, read, sim.loss)
    dataset = with_public(dataset, sim.public, sim.data, read, sim.loss, sim.seed)
    fit_metrics(sim.evaluation.metrics, dataset)
    fit_stop_rules(sim, dataset)
    return dataset, items


def _share_examples(sim: Simulation, dataset: Dataset) -> tuple[Shards, np.ndarray]:
    """Return each client's share of the examples, and the order in which these must be stored."""
    shards, order = Shards.of(sim.split(dataset))
    empty = np.flatnonzero(shards.sizes_N == 0)
    if len(empty):
        raise ConfigError(
            f"{len(empty)} of {shards.number} clients have no examples (client {empty[0]} first). Use fewer "
            "clients, more data, or a more even partition (a larger alpha, min_examples=1)."
        )
    shards, order = hold_out(sim.evaluation, shards, order, dataset.y_train, sim.seed)
    return with_names(shards, order, sim.partition), order


def fit_stop_rules(simulation: Simulation, dataset: Dataset) -> None:
    """Check that an experiment measures on these data what its stop rules watch."""
    for rule in simulation.stop:
        rule.fit_loss(dataset.loss, by_function=simulation.evaluation.function is not None)


def fit_shards(simulation: Simulation, shards: Shards) -> None:
    """Check that an experiment can train these clients."""
    simulation._fit(shards.number)
    warn_of_draws(simulation.devices, shards.number)
    memory.require_steps(simulation.local, shards.sizes_N)


def unsplit(simulation: Simulation) -> Dataset:
    """Return an experiment's data with its loss, in their own order."""
    read = _or_unread(simulation, loading.read)
    return loading.with_loss(read, simulation.loss, type(simulation.data).__name__)


def _or_unread(simulation: Simulation, read: Callable[[Data], Dataset]) -> Dataset:
    """Read the data. Items that make no arrays are left to the training function, unless model or loss need them."""
    try:
        return read(simulation.data)
    except (ConfigError, DataError) as error:
        optional = simulation.local.train and is_users(simulation.model) and simulation.loss is None
        dataset = left_unread(simulation.data, error) if optional else None
        if dataset is None:
            raise
        return dataset


@on_driver
def _read(data: Data) -> Dataset:
    if type(data).__module__.startswith("raysim.") and not isinstance(data, OwnData):
        return loading.read(data)
    return global_generators.repeatable(
        lambda: loading.read(data),
        lambda read: (
            a for a in (read.x_train, read.y_train, read.x_test, read.y_test) if not isinstance(a, LazyArray)
        ),
        f"The data {type(data).__name__}",
        "Draw from np.random.default_rng(0), or from a torch.Generator with a seed.",
    )
