"""Shorten an experiment's rounds and evaluations, so that large networks can be tried and timed in seconds."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.datasets.file_array import FileArray
from raysim._coordinator.preparation.memory_checks import SHORTENED
from raysim._core.common.placeholder_data import placeholder_reason
from raysim._core.interfaces import Data, Dataset, Partition
from raysim._core.plugin import ConfigError, Count, NonNegative
from raysim.data.common import loading
from raysim.selection.compatibility_checks import is_work_proportional_to_cohort

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

CLIENTS = 4  # of a round stay at least, so that several actors have work
STEPS = 2  # stay at least: a single step is computed in another way
BATCH = SHORTENED  # examples of a batch stay at least: smaller batches take longer for each example


@dataclass(frozen=True)
class FewerExamples(Partition):
    """A partition whose clients keep a share of their examples, evenly spaced, but at least ``least``."""

    partition: Partition
    share: NonNegative
    least: Count

    def split(self, data: Dataset, seed: int) -> Sequence[np.ndarray]:
        """See ``Partition``."""
        if placeholder_reason(data):  # a user's loader cannot be shortened
            return self.partition.split(data, seed)
        kept = lambda size: max(self.least, math.ceil(self.share * size))
        return [own[_spaced_indices(len(own), kept(len(own)))] for own in self.partition.split(data, seed)]


@dataclass(frozen=True)
class FewerTests(Data):
    """A data set with at most so many of its test examples, evenly spaced."""

    data: Data
    tests: Count

    def load(self) -> Dataset:
        """See ``Data``."""
        whole = loading.load(self.data)
        x = whole.x_test
        chosen = _spaced_indices(len(whole.y_test), self.tests)
        x = x.rows(chosen) if isinstance(x, FileArray) else x[chosen]
        # A user's arrays may be used again, and raysim's own data sets are sorted in place.
        return replace(read_only(whole), x_test=x, y_test=whole.y_test[chosen])

    def by_owner(self, column: str) -> Mapping[str, str]:
        """See ``Data``."""
        return self.data.by_owner(column)


def read_only(dataset: Dataset) -> Dataset:
    """Return a data set whose training arrays are views that cannot be written."""
    views = {}
    for name in ("x_train", "y_train"):
        if isinstance(array := getattr(dataset, name), np.ndarray):
            views[name] = array.view()
            views[name].flags.writeable = False
    return replace(dataset, **views)


def _spaced_indices(size: int, most: int) -> np.ndarray:
    number = min(size, most)
    return np.arange(number) * size // max(1, number)


def with_local_work(simulation: Simulation, steps: int, batch: int, share: float = 0.0) -> Simulation:
    """Return the experiment with other local work.

    Args:
        simulation: the experiment.
        steps: local steps, besides those for the clients' own layers.
        batch: examples in a batch. Clients that use all of theirs in each step keep so many.
        share: of its examples that a client keeps, if these are more than a batch.
    """
    local = simulation.local
    head = min(local.head_steps, steps)
    size = None if local.batch_size is None else batch
    local = replace(local, steps=steps + head, epochs=None, batch_size=size, head_steps=head)
    # Clients need examples to hold out, too.
    held = simulation.evaluation.test or simulation.evaluation.validation
    least = max(batch * local.accumulate, BATCH if held else 0)
    return simulation.replaced(local=local, partition=FewerExamples(simulation.partition, share, least))


def with_reduced_local_work(simulation: Simulation, sizes_N: np.ndarray, factor: float) -> Simulation:
    """Return the experiment with rounds that are up to ``factor`` times shorter.

    It has fewer clients in a round if the rule allows that, then fewer steps, then smaller batches. Clients lose
    the same share of their examples, so that passes over all of them shrink alike.

    Args:
        simulation: the experiment.
        sizes_N: examples of each client.
        factor: the round's work over the wanted work.
    """
    cohort = simulation.cohort_size(len(sizes_N))
    fewer = min(cohort, max(CLIENTS, math.ceil(cohort / factor)))
    if (
        fewer < cohort
        and not simulation.rule.everyone
        and is_work_proportional_to_cohort(simulation.selection)
    ):
        with contextlib.suppress(ConfigError):  # the rule or the server's waiting needs more clients
            simulation = simulation.replaced(cohort=fewer)
            factor = factor * fewer / cohort
    local = simulation.local
    size = int(sizes_N.max())
    steps = int(local.steps_of(sizes_N).max())
    batch = min(size, local.batch_size or size)
    wanted = steps * batch / factor
    if factor <= 1 or not steps:
        return simulation
    # Full batches shrink before steps do, since they are the clients' examples.
    few_steps = steps if local.batch_size is None else min(steps, STEPS)
    new_batch = min(batch, max(BATCH, math.ceil(wanted / few_steps)))
    new_steps = min(steps, max(STEPS, math.ceil(wanted / new_batch)))
    if (new_steps, new_batch) == (steps, batch):
        return simulation
    share = 0.0 if local.batch_size is None else new_steps * new_batch / (steps * batch)
    return with_local_work(simulation, new_steps, new_batch, share)
