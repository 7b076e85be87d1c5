"""Random permutations that are too long to store: each entry is computed when it is needed."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

import numpy as np

from raysim._core import streams

ROUNDS = 6
SMALLEST_SIDE = 4  # smaller squares have too few ways to mix


def permutation_values_at(place: np.ndarray, size: np.ndarray | int, key: np.ndarray | int) -> np.ndarray:
    """Return the numbers at some places of the random order of 0..size-1 that a key gives.

    A number is a point of a square with at least ``size`` points. Each round moves it along one axis by a hash of its
    other coordinate, which can be undone (a Feistel network). Points that land beyond ``size`` are moved again.

    Args:
        place: positions in the order, each below its size, int64.
        size: length of the order; broadcast with the others.
        key: a key of ``streams``; broadcast with the others.
    """
    arrays = np.broadcast_arrays(*(np.asarray(a, np.int64) for a in (place, size, key)))
    number_n, size_n, key_n = (a.flatten() for a in arrays)
    side_n = np.maximum(np.ceil(np.sqrt(size_n)).astype(np.int64), SMALLEST_SIDE)
    moving = np.arange(len(number_n))
    while len(moving):
        side, key = side_n[moving], key_n[moving]
        a, b = np.divmod(number_n[moving], side)
        for round in range(ROUNDS):
            a, b = b, (a + streams.mix(key + (b * ROUNDS + round + 1) * streams.GOLDEN) % side) % side
        number_n[moving] = a * side + b
        moving = moving[number_n[moving] >= size_n[moving]]
    return number_n.reshape(arrays[0].shape)


def permutation_values_few_keys(
    place_n: np.ndarray, size: int, key_E: np.ndarray, which_n: np.ndarray
) -> np.ndarray:
    """Return ``permutation_values_at(place_n, size, key_E[which_n])``, faster if each key has many places.

    A round's hash has only as many values as the square's side, so they can be looked up.
    """
    side = max(math.ceil(math.sqrt(size)), SMALLEST_SIDE)
    if len(key_E) * side > place_n.size:
        return permutation_values_at(place_n, size, key_E[which_n])
    count_R1S = np.arange(side) * ROUNDS + np.arange(1, ROUNDS + 1)[:, None, None]
    shift_RT = (streams.mix(key_E[:, None] + count_R1S * streams.GOLDEN) % side).reshape(ROUNDS, -1)
    wrapped = np.tile(np.arange(side), 2)

    def move(number_m: np.ndarray, first_m: np.ndarray) -> np.ndarray:
        a = number_m // side
        b = number_m - a * side
        for shift_T in shift_RT:
            a, b = b, wrapped.take(a + shift_T.take(first_m + b))
        return a * side + b

    first_n = which_n.reshape(-1) * side
    number_n = move(place_n.reshape(-1), first_n)
    beyond = np.flatnonzero(number_n >= size)
    while len(beyond):
        number_n[beyond] = move(number_n[beyond], first_n[beyond])
        beyond = beyond[number_n[beyond] >= size]
    return number_n.reshape(place_n.shape)


@dataclass(frozen=True)
class LazyPermutation:
    """An order of 0..size-1 that takes no memory, and is indexed like a vector of int64.

    Args:
        size: its length.
        key: a key of ``streams`` for a random order; None for the increasing one.
    """

    size: int
    key: int | None = None

    nbytes = 0

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, place: slice | np.ndarray) -> np.ndarray:
        """Return the numbers of a slice, or those at some positions."""
        if isinstance(place, slice):
            place = np.arange(*place.indices(self.size))
        return place if self.key is None else permutation_values_at(place, self.size, self.key)

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> np.ndarray:
        order_n = np.empty(self.size, dtype or np.int64)
        for begin in range(0, self.size, streams.PIECE):  # the steps between take ten times the memory
            order_n[begin : begin + streams.PIECE] = self[begin : begin + streams.PIECE]
        return order_n


AnyOrder = np.ndarray | LazyPermutation
"""Positions of examples, stored or computed."""


def has_repeats(order_n: AnyOrder) -> bool:
    """Return whether some position occurs more than once."""
    return not isinstance(order_n, LazyPermutation) and bool(np.bincount(order_n, minlength=1).max() > 1)
