"""Addresses, views and copies of arrays, for loops compiled by Numba."""

from __future__ import annotations

import numpy as np

from raysim.engine.fused.compile import inlined, inner


@inner
def address(array):
    """Return the address of an array's first element."""
    return np.int64(array.ctypes.data)


@inlined
def rows(numbers, begin, number, width):
    """View part of an array as rows."""
    return numbers[begin : begin + number * width].reshape((number, width))


@inner
def copy(source, target):
    """Copy contiguous numbers. An assignment to a slice would take seconds to compile."""
    for i in range(len(target)):
        target[i] = source[i]
