"""Partitions whose groups of clients see the examples differently, as in rotated images or other labels."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Annotated

import numpy as np
from pydantic import BeforeValidator

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.evaluation_sets import UNSEEN
from raysim._clients.datasets.file_array import FileArray
from raysim._core import streams
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import ConfigError, Count, MissingMethod
from raysim.data.partitions.partitioner import as_partition


@dataclass(frozen=True)
class Shifted(Partition):
    """Base of partitions that split as another one does, and then change the examples of each group of clients.

    Client i of that partition is in group i mod ``groups``. A subclass defines ``shift``.

    Args:
        partition: splits the examples.
        groups: number of groups.
    """

    partition: Annotated[Partition, BeforeValidator(as_partition)]
    groups: Count = 4

    @property
    def clients(self) -> int | None:
        """Number of clients, if the inner partition states it."""
        return getattr(self.partition, "clients", None)

    def split(self, data: Dataset, seed: int) -> Sequence[np.ndarray]:
        """Return the split of the inner partition."""
        return self.partition.split(data, seed)

    def shift(
        self, x_n: np.ndarray, y_n: np.ndarray, group_n: np.ndarray, data: Dataset, seed: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return inputs and targets as each example's group sees them. The given arrays must not be changed."""
        raise MissingMethod.of(self, "shift")


def nested_shift_partitions(partition: object) -> list[Shifted]:
    """Return the partitions that change examples, among this one and those inside it, the innermost first."""
    if not isinstance(partition, Partition):
        return []
    inner = nested_shift_partitions(getattr(partition, "partition", None))
    return [*inner, partition] if isinstance(partition, Shifted) else inner


def apply_shift(
    data: Dataset, partition: Shifted, shards: Shards, trains_N: np.ndarray, seed: int
) -> Dataset:
    """Return the data as the clients see them. The test set becomes the same mixture of groups as their examples.

    Args:
        data: the data, sorted by client.
        partition: changes the examples.
        shards: each client's examples.
        trains_N: which clients of the partition train.
        seed: the experiment's seed.
    """
    name = type(partition).__name__
    require_real_arrays(data, name)
    if data.loss.of_network or isinstance(data.y_train, FileArray):
        raise ConfigError(
            f"{name} needs targets that are in memory and apart from the network's inputs. Change each client's "
            "examples in your own data instead."
        )
    clients = len(trains_N)
    if partition.groups > clients:
        raise ConfigError(
            f"{name}.groups is {partition.groups}, but there are only {clients} clients. Use at most {clients}."
        )
    client_n = np.empty(len(data.y_train), np.int64)
    for part, own in {"": shards, **shards.held}.items():
        number_C = np.flatnonzero(~trains_N if part == UNSEEN else trains_N)
        client_n[own.start_N[0] : own.start_N[-1]] = np.repeat(number_C, own.sizes_N)
    tests = len(data.y_test)
    place_m = streams.permutation(streams.key(seed, "shifted tests"), tests).numpy()
    client_m = np.sort(client_n)[place_m * len(client_n) // max(1, tests)]
    x_train, y_train = partition.shift(data.x_train, data.y_train, client_n % partition.groups, data, seed)
    x_test, y_test = partition.shift(data.x_test, data.y_test, client_m % partition.groups, data, seed)
    return replace(data, x_train=x_train, y_train=y_train, x_test=x_test, y_test=y_test, test_items=None)
