"""The names that a partition gives to its clients."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.evaluation_sets import UNSEEN
from raysim._clients.datasets.lazy_permutation import AnyOrder
from raysim._core.values_by_client_name import client_names_of


def with_client_names(shards: Shards, order_n: AnyOrder, partition: Any) -> Shards:
    """Return the shards with the names in the ``indices`` of a partition, or of the one that it holds.

    A client has the name of the vector that holds its examples, so a partition around it may reorder and thin them.

    Args:
        shards: each client's examples.
        order_n: their positions in the training set.
        partition: the experiment's partition.
    """
    while partition is not None and not client_names_of(getattr(partition, "indices", None)):
        partition = getattr(partition, "partition", None)
    if partition is None:
        return shards
    order_n, vectors = np.asarray(order_n), partition.indices
    listed_m = np.concatenate(vectors)
    vector_n = np.full(max(order_n.max(), listed_m.max()) + 1, -1)
    vector_n[listed_m] = np.repeat(np.arange(len(vectors)), [len(vector) for vector in vectors])

    def add_names(part: Shards) -> Shards:
        vector_m = vector_n[order_n[part.start_N[0] : part.start_N[-1]]]
        vector_N = vector_m[part.start_N[:-1] - part.start_N[0]]
        is_one_each = vector_N.min() >= 0 and (np.repeat(vector_N, part.sizes_N) == vector_m).all()
        if not is_one_each or len(np.unique(vector_N)) < len(vector_N):
            return part
        return replace(part, names_N=np.array(client_names_of(vectors), object)[vector_N])

    held = {part: add_names(each) if part == UNSEEN else each for part, each in shards.held.items()}
    return replace(add_names(shards), held=held)
