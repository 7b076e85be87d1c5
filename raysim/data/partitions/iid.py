"""An IID partition."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._clients.datasets.file_array import CorpusArray
from raysim._clients.datasets.lazy_permutation import LazyPermutation
from raysim._core import streams
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import Count
from raysim.data.partitions.helpers import indices_per_client, require_examples, seeded_permutation


@dataclass(frozen=True)
class IID(Partition):
    """Assign examples at random, the same number to every client (up to one).

    Args:
        clients: number of clients.

    Paper: none. Sampling without replacement.
    """

    clients: Count

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per client."""
        require_examples(data, self.clients, "IID", f"one for each of {self.clients} clients")
        if isinstance(data.y_train, CorpusArray):
            n, key = len(data.y_train), int(streams.key(seed, "partition", "iid"))
            return IndexVectors(LazyPermutation(n, key), np.arange(self.clients + 1) * n // self.clients)
        owner = np.empty(len(data.y_train), np.int64)
        owner[seeded_permutation(len(owner), seed, "iid")] = np.arange(len(owner)) % self.clients
        return indices_per_client(owner, self.clients)
