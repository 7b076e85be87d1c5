"""A partition by the data's natural clients."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._core.files.tables.name_matching import natural_argsort
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import ConfigError, Count
from raysim.data.partitions.helpers import indices_per_client


def places_by_name(data: Dataset) -> np.ndarray | None:
    """Return each owner's place in the order of the names; None if that is the order of their numbers."""
    if not data.sorts_owners or data.groups is None or data.groups.max() >= len(data.owners):
        return None
    order = natural_argsort([str(name) for name in data.owners])
    return None if order == list(range(len(order))) else np.argsort(order)


@dataclass(frozen=True)
class ByGroup(Partition):
    """One client per natural owner in the data (speaker, writer, synthetic client).

    Clients come in the order of their owners' ids or names, client_2 before client_10. A list or mapping of data
    sets keeps its own order.

    Args:
        clients: number of owners to keep, those with the most examples (the first ones if equal); None keeps all.

    Paper: none. The data determine it.
    """

    clients: Count | None = None

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per owner."""
        if data.groups is None:
            raise ConfigError(
                "ByGroup needs data with natural owners (Leaf, TFF, Text, or others with the field clients or groups "
                "set), but this data set has none. Set Simulation.partition to IID, Dirichlet or another partition."
            )
        place_K = places_by_name(data)
        is_as_numbered = self.clients is None and place_K is None
        if is_as_numbered and (data.groups[1:] >= data.groups[:-1]).all():  # sorting takes much memory
            first = np.flatnonzero(data.groups[1:] != data.groups[:-1]) + 1
            return IndexVectors(np.arange(len(data.groups)), np.concatenate([[0], first, [len(data.groups)]]))
        present, owner, size = np.unique(data.groups, return_inverse=True, return_counts=True)
        clients = self.clients or len(size)
        if clients > len(size):
            raise ConfigError(
                f"ByGroup.clients is {clients}, but the data have only {len(size)} owners. Lower it."
            )
        kept = np.sort(np.argsort(-size, kind="stable")[:clients])
        if place_K is not None:
            kept = kept[np.argsort(place_K[present[kept]])]
        client = np.full(len(size), -1)
        client[kept] = np.arange(clients)
        return indices_per_client(client[owner], clients)
