"""Addresses, views and copies of arrays, for loops compiled by Numba."""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import carray, types
from numba.extending import intrinsic

from raysim.engine.fused.compile import inlined, inner


@inner
def address(array):
    """Return the address of an array's first element."""
    return np.int64(array.ctypes.data)


@intrinsic
def _pointer(context: Any, address: Any) -> Any:
    kind = types.CPointer(types.float32)
    return kind(types.int64), lambda context, b, _, given: b.inttoptr(given[0], context.get_value_type(kind))


pointer: Any = _pointer  # Numba supplies its first argument


@inlined
def numbers_at(address, length):
    """View the float32 numbers at an address."""
    return carray(pointer(address), length)


@inlined
def rows(numbers, begin, number, width):
    """View part of an array as rows."""
    return numbers[begin : begin + number * width].reshape((number, width))


@inner
def copy(source, target):
    """Copy contiguous numbers. An assignment to a slice would take seconds to compile."""
    for i in range(len(target)):
        target[i] = source[i]
