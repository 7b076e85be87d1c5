"""A partition with clients of very different sizes."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import Count, NonNegative
from raysim.data.partitions.helpers import apportion, indices_per_client, require_examples, seeded_permutation


@dataclass(frozen=True)
class Sizes(Partition):
    """Assign examples at random, to client i a share proportional to (i + 1)^-exponent.

    Every client has at least one example. Client 0 is the largest.

    Args:
        clients: number of clients.
        exponent: 0 for equal sizes, 1 for Zipf's law, more for more uneven sizes.

    Paper: none. A power law over client sizes.
    """

    clients: Count
    exponent: NonNegative = 1.0

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per client."""
        require_examples(data, self.clients, "Sizes", f"one for each of {self.clients} clients")
        weight = np.arange(1, self.clients + 1, dtype=np.float64) ** -self.exponent
        size = 1 + apportion(len(data.y_train) - self.clients, weight)
        owner = np.empty(len(data.y_train), np.int64)
        owner[seeded_permutation(len(owner), seed, "sizes")] = np.repeat(np.arange(self.clients), size)
        return indices_per_client(owner, self.clients)
