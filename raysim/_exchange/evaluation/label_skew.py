"""The difference between a client's labels and all labels."""

from __future__ import annotations

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.file_array import LazyArray
from raysim._core.interfaces import Dataset


def label_skew(dataset: Dataset, shards: Shards, clients: Shards) -> np.ndarray | None:
    """Return the distance of each client's label distribution from that of all training examples, in [0, 1].

    This is the total variation distance ½ Σ_k |p_client(k) - p_all(k)| = 1 - Σ_k min(p_client(k), p_all(k)); None for
    data without labels, or whose labels are read only when needed, and for clients that share their examples.

    Args:
        dataset: the data, sorted by client.
        shards: the training examples.
        clients: the clients' examples to compare.
    """
    y_n = dataset.y_train
    if (
        shards.sharing
        or isinstance(y_n, LazyArray)
        or y_n.ndim != 1
        or not np.issubdtype(y_n.dtype, np.integer)
    ):
        return None
    K = max(dataset.outputs, int(y_n.max()) + 1)  # a single output means two classes
    trained_n = y_n[: int(shards.start_N[-1])]
    all_K = np.bincount(trained_n, minlength=K) / len(trained_n)
    client_n = np.repeat(np.arange(clients.number), clients.sizes_N)
    pair_p, count_p = np.unique(
        client_n * K + y_n[clients.start_N[0] : clients.start_N[-1]], return_counts=True
    )
    client_p, label_p = pair_p // K, pair_p % K
    common_p = np.minimum(count_p / clients.sizes_N[client_p], all_K[label_p])
    return 1 - np.bincount(client_p, common_p, clients.number)
