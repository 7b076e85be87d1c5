"""Align flat parameter vectors (rows) in memory, so that results do not depend on their address.

Matrix products may round differently for operands with another alignment. Rows in a store and vectors from files or
messages could begin at any address; these functions make all of them begin at multiples of ``ALIGN`` bytes.
"""

from __future__ import annotations

import torch
from torch import Tensor

ALIGN = 64  # bytes: a cache line, and the widest vector registers


def align_tensor(tensor: Tensor) -> Tensor:
    """The tensor, or a copy if its memory does not begin at a multiple of ALIGN."""
    return tensor.clone() if tensor.data_ptr() % ALIGN else tensor


def aligned_row_stride(width: int, dtype: torch.dtype = torch.float32) -> int:
    """Return the row stride, in elements, with which every row of this width is aligned."""
    unit = ALIGN // dtype.itemsize
    return -(-width // unit) * unit
