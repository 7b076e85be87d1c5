"""Allocates CPU tensors of a large model's size with ``mmap``, and reuses the freed ones.

In the C library's heap, such vectors would leave holes of their own size. Fresh pages are slow, since each causes a
page fault at its first use. So the vectors use huge pages where Linux offers them, and during a run a new vector reuses
the memory of a freed one: there are never more of them than were in use at once.

Smaller tensors, and those on other devices, come from torch's allocator.
"""

from __future__ import annotations

import contextlib
import math
import mmap
import weakref
from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor

LARGE = 16 << 20
"""The size in bytes from which a vector counts as large: four million float32 numbers."""

_freed: list[mmap.mmap] | None = None


def set_vector_caching(on: bool) -> None:
    """Return the cached vectors to the system, and switch the caching of freed vectors on or off."""
    global _freed
    _freed = [] if on else None


def release_cached_vectors() -> None:
    """Return the freed vectors to the system. A server's step frees more of them than the next training needs."""
    if (freed := _freed) is not None:
        freed.clear()


def empty(like: Tensor, shape: Sequence[int] | None = None) -> Tensor:
    """Return uninitialised contiguous memory with the type and device of a tensor, and by default its shape."""
    shape = like.shape if shape is None else shape
    return (
        _allocate_mmap_tensor(like, shape, zero=False)
        if _is_large_cpu_tensor(like, shape)
        else like.new_empty(shape)
    )


def zeros(like: Tensor, shape: Sequence[int] | None = None) -> Tensor:
    """Return zeros; arguments as for ``empty``. Large ones take neither time nor memory until they are written."""
    shape = like.shape if shape is None else shape
    return (
        _allocate_mmap_tensor(like, shape, zero=True)
        if _is_large_cpu_tensor(like, shape)
        else like.new_zeros(shape)
    )


def copy(x: Tensor) -> Tensor:
    """Return a contiguous copy."""
    return (
        empty(x).copy_(x)
        if _is_large_cpu_tensor(x, x.shape)
        else x.clone(memory_format=torch.contiguous_format)
    )


def negative(x: Tensor) -> Tensor:
    """Return -x."""
    return torch.neg(x, out=elementwise_out_buffer(x))


def add(x: Tensor, y: Tensor, factor: float = 1) -> Tensor:
    """Return x + factor y."""
    return torch.add(x, y, alpha=factor, out=elementwise_out_buffer(x, y))


def elementwise_out_buffer(x: Tensor, *others: Tensor) -> Tensor | None:
    """Return a buffer for the ``out`` argument of an elementwise operation, or None to let torch allocate the result.

    There is a buffer only if x is large, the other operands have its dtype and its shape or are scalars, and no operand
    requires a gradient.
    """
    if not _is_large_cpu_tensor(x, x.shape):
        return None
    alike = all(t.shape in (x.shape, ()) and t.dtype == x.dtype and not t.requires_grad for t in (x, *others))
    return empty(x) if alike else None


def _is_large_cpu_tensor(like: Tensor, shape: Sequence[int]) -> bool:
    return math.prod(shape) * like.itemsize >= LARGE and like.is_cpu


def _allocate_mmap_tensor(like: Tensor, shape: Sequence[int], zero: bool) -> Tensor:
    size = math.prod(shape) * like.itemsize
    try:
        memory = (None if zero else _take_freed_buffer(size)) or _mmap_huge_pages(size)
    except (OSError, OverflowError):  # let torch raise its out-of-memory error, which callers handle
        return like.new_zeros(shape)
    array = np.frombuffer(memory, np.uint8)  # it lives as long as any view of the tensor
    if not zero:  # zeros never take a freed vector, so they must not add one
        weakref.finalize(array, _cache_freed_buffer, memory)
    return torch.frombuffer(array, dtype=like.dtype).view(*shape)


def _mmap_huge_pages(size: int) -> mmap.mmap:
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    with contextlib.suppress(AttributeError, OSError):  # no huge pages here
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memory


def _take_freed_buffer(size: int) -> mmap.mmap | None:
    """Pop cached buffers until one has this size in bytes, and return it or None. The others go back to the system."""
    freed = _freed or []
    with contextlib.suppress(IndexError):  # testing for emptiness first would race with other threads
        while True:
            if len(memory := freed.pop()) == size:
                return memory
    return None


def _cache_freed_buffer(memory: mmap.mmap) -> None:
    if (freed := _freed) is not None:
        freed.append(memory)
