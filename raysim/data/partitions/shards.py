"""A partition with few labels per client."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import Count
from raysim.data.partitions.helpers import (
    by_label,
    class_labels,
    indices_per_client,
    require_examples,
    seeded_permutation,
)


@dataclass(frozen=True)
class LabelShards(Partition):
    """Sort examples by label, cut them into clients x labels_per_client equal shards, and assign these at random.

    A client can have one more label if a shard spans two, or fewer if two of its shards have the same.

    Args:
        clients: number of clients.
        labels_per_client: shards per client, 1 or more.

    Paper: McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks
    from Decentralized Data, 2017, https://arxiv.org/abs/1602.05629
    """

    clients: Count
    labels_per_client: Count = 2

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per client."""
        label = class_labels(data, "LabelShards")
        shards = self.clients * self.labels_per_client
        require_examples(
            data, shards, "LabelShards", f"one for each of {self.clients} x {self.labels_per_client} shards"
        )
        client_of_shard = seeded_permutation(shards, seed, "deal shards") % self.clients
        owner = np.empty(len(label), np.int64)
        owner[by_label(label, seed, "shards")] = client_of_shard[np.arange(len(label)) * shards // len(label)]
        return indices_per_client(owner, self.clients)
