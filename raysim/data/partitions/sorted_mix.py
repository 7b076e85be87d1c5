"""A partition that mixes random and sorted examples."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import Count, Probability
from raysim.data.partitions.helpers import (
    by_label,
    class_labels,
    indices_per_client,
    require_examples,
    seeded_permutation,
)


@dataclass(frozen=True)
class SortedMix(Partition):
    """Assign a random fraction of the examples IID; sort the rest by label and cut it into one shard per client.

    All shards are equal, so with ``iid_fraction=0`` and as many clients as balanced classes every client has one class.
    Sizes differ by at most one.

    Args:
        clients: number of clients.
        iid_fraction: share assigned at random, 0 (sorted) to 1 (IID).

    Paper: Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
    https://arxiv.org/abs/2106.13897
    """

    clients: Count
    iid_fraction: Probability = 0.0

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per client."""
        label = class_labels(data, "SortedMix")
        require_examples(data, self.clients, "SortedMix", f"one for each of {self.clients} clients")
        order = seeded_permutation(len(label), seed, "mix")
        dealt = round(self.iid_fraction * len(label))
        rest = order[dealt:]
        rest = rest[by_label(label[rest], seed, "mixed shards")]
        owner = np.empty(len(label), np.int64)
        # The first rest % clients shards are one longer, so the IID examples start with the client after them.
        base, longer = divmod(len(rest), self.clients)
        owner[rest] = np.repeat(np.arange(self.clients), base + (np.arange(self.clients) < longer))
        owner[order[:dealt]] = (np.arange(dealt) + longer) % self.clients
        return indices_per_client(owner, self.clients)
