"""A partition by the data's natural clients."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim.core.interfaces import Dataset, Partition
from raysim.core.plugin import ConfigError, Count
from raysim.data.partitions.dealing import index_vectors
from raysim.engine.round_plan import IndexVectors


@dataclass(frozen=True)
class ByGroup(Partition):
    """One client per natural owner in the data (speaker, writer, synthetic client).

    Clients come in the order of their owners' ids.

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
        if self.clients is None and (data.groups[1:] >= data.groups[:-1]).all():  # sorting takes much memory
            first = np.flatnonzero(data.groups[1:] != data.groups[:-1]) + 1
            return IndexVectors(np.arange(len(data.groups)), np.concatenate([[0], first, [len(data.groups)]]))
        _, owner, size = np.unique(data.groups, return_inverse=True, return_counts=True)
        clients = self.clients or len(size)
        if clients > len(size):
            raise ConfigError(
                f"ByGroup.clients is {clients}, but the data have only {len(size)} owners. Lower it."
            )
        kept = np.sort(np.argsort(-size, kind="stable")[:clients])
        client = np.full(len(size), -1)
        client[kept] = np.arange(clients)
        return index_vectors(client[owner], clients)
