"""Helpers for partitions: checks of the data, random orders, proportions, and index vectors."""

from __future__ import annotations

import numpy as np

from raysim._clients.client_blocks import IndexVectors
from raysim._core import streams
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError


def indices_per_client(owner: np.ndarray, clients: int) -> IndexVectors:
    """Return the sorted examples of each client, given the client of each example ([n], -1 for none)."""
    order = np.argsort(owner, kind="stable").astype(np.int64, copy=False)
    unassigned, *_ = ends = np.cumsum(np.bincount(owner + 1, minlength=clients + 1))
    return IndexVectors(order[unassigned:], ends - unassigned)


def seeded_permutation(number: int, seed: int, purpose: str) -> np.ndarray:
    """Permute 0 .. number-1 by seed and purpose."""
    return streams.permutation(streams.key(seed, "partition", purpose), number).numpy()


def by_label(label: np.ndarray, seed: int, purpose: str) -> np.ndarray:
    """Sort examples by label, in random order within a label."""
    order = seeded_permutation(len(label), seed, purpose)
    return order[np.argsort(label[order], kind="stable")]


def class_labels(data: Dataset, partition: str) -> np.ndarray:
    """Return one label per training example; refuse data without labels."""
    y = data.y_train
    if y.ndim == 1 and y.dtype.kind in "iu":
        return y
    require_real_arrays(data, f"Without labels, {partition}", "Set Loaders.labels")
    kind = "sequences of tokens" if y.dtype.kind in "iu" else "numbers to predict"
    raise ConfigError(
        f"{partition} needs class labels, but this data set's targets are {kind} ({y.dtype} {list(y.shape)}). Use IID "
        "or Sizes, ByGroup if the data have natural owners, or Explicit with your own index vectors."
    )


def require_examples(data: Dataset, needed: int, partition: str, why: str) -> None:
    """Refuse data with fewer than ``needed`` training examples."""
    if len(data.y_train) < needed:
        raise ConfigError(
            f"{partition} needs at least {needed} training examples ({why}), but the data set has {len(data.y_train)}. "
            "Use fewer clients or more data."
        )


def apportion(total: int, weight: np.ndarray) -> np.ndarray:
    """Divide ``total`` into integers nearly proportional to ``weight`` (largest remainder method).

    Args:
        total: the number to distribute.
        weight: non-negative numbers, not all zero; ties go to the first.
    """
    share = total * (weight / weight.sum())
    whole = np.floor(share).astype(np.int64)
    left = total - int(whole.sum())
    whole[np.argsort(whole - share, kind="stable")[:left]] += 1
    return whole
