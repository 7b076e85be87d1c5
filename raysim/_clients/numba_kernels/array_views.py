"""Addresses, views and copies of arrays, for loops compiled by Numba."""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import types
from numba.extending import intrinsic

from raysim._clients.numba_kernels.compile import inner


@inner
def address(array):
    """Return the address of an array's first element."""
    return np.int64(array.ctypes.data)


def _make_address_viewer(number: Any) -> Any:
    """Return a compiled function (address, length) -> a view of the numbers of this type there."""
    kind = types.Array(number, 1, "C")

    def emit(context: Any, b: Any, signature: Any, given: Any) -> Any:
        # ``numba.carray`` compiles only where references to arrays are counted.
        array, size = context.make_array(kind)(context, b), number.bitwidth // 8
        data = b.inttoptr(given[0], array.data.type)
        context.populate_array(
            array, data=data, shape=[given[1]], strides=[given[1].type(size)], itemsize=size, meminfo=None
        )
        return array._getvalue()

    return intrinsic(lambda context, address, length: (kind(types.int64, types.int64), emit))


numbers_at, doubles_at = _make_address_viewer(types.float32), _make_address_viewer(types.float64)
integers_at, positions_at = (
    _make_address_viewer(types.int64),
    _make_address_viewer(types.uint32),
)  # Numba need not look for positions below zero


@intrinsic
def _atomic_fetch_increment(context: Any, counter: Any) -> Any:
    """Return the int64 at an address and add one to it, so that no two threads get the same number."""

    def emit(context: Any, b: Any, signature: Any, given: Any) -> Any:
        integer = given[0].type
        return b.atomic_rmw("add", b.inttoptr(given[0], integer.as_pointer()), integer(1), "monotonic")

    return types.int64(types.int64), emit


claim: Any = _atomic_fetch_increment  # Numba supplies its first argument


@inner
def copy(source, target):
    """Copy contiguous numbers. An assignment to a slice would take seconds to compile."""
    for i in range(len(target)):
        target[i] = source[i]


@inner
def clear(numbers):
    """Set contiguous numbers to zero."""
    for j in range(len(numbers)):
        numbers[j] = 0
