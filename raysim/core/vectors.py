"""Memory for vectors of a large model's size, which comes straight from the system and returns to it when freed.

In the C library's heap, such vectors would leave holes of their own size. New pages are usually slow, since each is
fetched at its first use; here they are huge pages where Linux offers them, which are 500 times fewer.

Smaller tensors, and those on other devices, are torch's own.
"""

from __future__ import annotations

import contextlib
import math
import mmap
from collections.abc import Sequence

import torch
from torch import Tensor

LARGE = 16 << 20
"""Bytes from which a vector is large: four million numbers."""


def empty(like: Tensor, shape: Sequence[int] | None = None) -> Tensor:
    """Return uninitialised contiguous memory with the type and device of a tensor, and by default its shape."""
    shape = like.shape if shape is None else shape
    return _mapped(like, shape) if _is_large(like, shape) else like.new_empty(shape)


def zeros(like: Tensor, shape: Sequence[int] | None = None) -> Tensor:
    """Return zeros; arguments as for ``empty``. Large ones take neither time nor memory until they are written."""
    shape = like.shape if shape is None else shape
    return _mapped(like, shape) if _is_large(like, shape) else like.new_zeros(shape)


def copy(x: Tensor) -> Tensor:
    """Return a contiguous copy."""
    return empty(x).copy_(x) if _is_large(x, x.shape) else x.clone(memory_format=torch.contiguous_format)


def negative(x: Tensor) -> Tensor:
    """Return -x."""
    return torch.neg(x, out=for_result(x))


def add(x: Tensor, y: Tensor, factor: float = 1) -> Tensor:
    """Return x + factor y."""
    return torch.add(x, y, alpha=factor, out=for_result(x, y))


def for_result(x: Tensor, *others: Tensor) -> Tensor | None:
    """Return ``out`` for an operation on each number of x: memory if the result is large and like x, else None."""
    if not _is_large(x, x.shape):
        return None
    alike = all(t.shape in (x.shape, ()) and t.dtype == x.dtype and not t.requires_grad for t in (x, *others))
    return _mapped(x, x.shape) if alike else None


def _is_large(like: Tensor, shape: Sequence[int]) -> bool:
    return math.prod(shape) * like.itemsize >= LARGE and like.is_cpu


def _mapped(like: Tensor, shape: Sequence[int]) -> Tensor:
    size = math.prod(shape) * like.itemsize
    try:
        memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    except OSError:  # callers know torch's error for a lack of memory
        return like.new_zeros(shape)
    with contextlib.suppress(AttributeError, OSError):  # no huge pages here
        memory.madvise(mmap.MADV_HUGEPAGE)
    return torch.frombuffer(memory, dtype=like.dtype).view(*shape)
