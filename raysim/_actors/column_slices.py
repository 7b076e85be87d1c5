"""Cuts sums and rows into slices of columns, so that several nodes can each work on one.

Every number is still added over ``exchange.SummationTree``, so the bits do not depend on the slices.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from typing import Any, NamedTuple, TypeVar

import numpy as np
import torch
from torch import Tensor

from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._exchange.channel.requests_and_replies import Node, SummationTree

NARROW = 1024
"""A part of a sum with fewer columns is not cut, and travels with the calls."""
SMALLEST, LARGEST = 1 << 15, 1 << 20
"""Bytes of a slice. Smaller ones cost more in messages than they gain; larger ones take long on a slow link."""
WAVES = 8
"""Slices for each node, if the vector is long enough. A node passes one on while the next arrives."""
SAMPLE = 64  # numbers by which an array is looked up, before all of it is compared

Sums = dict[Node, tuple[Any, ...]]
"""Partial sums by their place in the summation tree: arrays, or outlines of them."""
A = TypeVar("A", np.ndarray, Tensor)


class HeldArrayPlaceholder(NamedTuple):
    """A wide part of a sum that has stayed on its node."""

    shape: tuple[int, ...]
    dtype: torch.dtype

    def empty(self, number: int, slices: int) -> Tensor:
        """Return memory for one of so many slices."""
        begin, end = _slice_bounds(self.shape[-1], number, slices)
        return torch.empty(*self.shape[:-1], end - begin, dtype=self.dtype)


def count_slices_per_node(size: float, nodes: int) -> int:
    """Return how many slices of a vector of so many bytes each of so many nodes handles, one after the other."""
    each = size / nodes
    return max(1, min(WAVES, int(each // SMALLEST)), math.ceil(each / LARGEST))


def _slice_bounds(width: int, number: int, slices: int) -> tuple[int, int]:
    return number * width // slices, (number + 1) * width // slices


def cut(array: A, number: int, slices: int) -> A:
    """Return one of so many slices of an array's last axis, as a view."""
    return array[..., slice(*_slice_bounds(array.shape[-1], number, slices))]


def array_sample_key(array: np.ndarray) -> Hashable:
    """Return a sample of an array's numbers, by which equal arrays are found quickly."""
    flat = array.reshape(-1)
    return array.shape, array.dtype, flat[:: max(1, len(flat) // SAMPLE)].tobytes()


def is_sliceable_array(part: np.ndarray) -> bool:
    """Return whether slices divide this part of a sum. Integers list the groups of the other parts."""
    return part.ndim > 0 and part.shape[-1] >= NARROW and part.dtype != np.int64


def sums_with_placeholders(sums: Sums) -> Sums:
    """Return sums with outlines in place of their wide parts."""
    outline = lambda part: (
        HeldArrayPlaceholder(part.shape, as_tensor(part).dtype) if is_sliceable_array(part) else part
    )
    return {node: tuple(map(outline, parts)) for node, parts in sums.items()}


def placeholder_array_bytes(outlines: Sums) -> int:
    """Return the size of the parts that are outlined in the first of some sums."""
    parts = next(iter(outlines.values()), ())
    return sum(math.prod(p.shape) * p.dtype.itemsize for p in parts if isinstance(p, HeldArrayPlaceholder))


def add_sums_in_tree(sums: Iterable[Sums], blocks: int) -> SummationTree:
    """Add actors' partial sums as far as the summation tree over ``blocks`` allows. Their arrays are only read."""
    tree = SummationTree(blocks)
    for nodes in sums:
        for node, values in nodes.items():
            tree.add(node, tuple(map(as_tensor, values)), borrowed=True)
    return tree
