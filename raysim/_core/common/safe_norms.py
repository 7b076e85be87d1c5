"""Euclidean norms of rows, rescaled so that very large or small values neither overflow nor underflow.

In float32 the square of a number below 1e-23 is 0, and that of one above 2e19 is infinite. Gradients do get that small,
for example on a client with one class. Such rows are measured in another unit. It is a power of two, so dividing by it
is exact, and it is 1 for rows of ordinary size, whose norms have the bits of the plain formula.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import torch
from torch import Tensor

SHORT = 2.0**-40  # about 1e-12; squares that matter to a longer row are far from vanishing
UNIT = 2.0**96  # brings all shorter rows, and all whose squares overflow, to lengths from 1e-16 to 1e17


class Rescaled(NamedTuple):
    """Rows in a unit in which their squares neither vanish nor overflow.

    Args:
        rows: the rows divided by ``unit``, [..., P]; they may be the original tensor.
        size: the norms of these, or their sums of squares, [..., 1]. Zero only for zeros, finite for finite rows.
        unit: a power of two for each row, [..., 1].
    """

    rows: Tensor
    size: Tensor
    unit: Tensor

    @property
    def divisor(self) -> Tensor:
        """``size``, with 1 for rows of zeros."""
        return self.size.masked_fill(self.size == 0, 1)

    def clipping_factor(self, limit: float) -> Tensor:
        """Return the factor of ``rows`` that gives x min(1, limit / ||x||) for each original row x, [..., 1]."""
        return torch.minimum(limit / self.divisor, self.unit)


def rescale_for_safe_norm(rows: Tensor, *, squared: bool = False) -> Rescaled:
    """Measure rows along the last axis, without waiting for a GPU.

    Args:
        rows: [..., P].
        squared: measure sums of squares instead of norms.
    """
    size, least = _size(rows, squared), SHORT**2 if squared else SHORT
    unit = torch.ones_like(size)
    if rows.is_cpu and not torch.compiler.is_compiling() and size.numel():
        low, high = size.aminmax()
        if least <= low.item() and high.item() < math.inf:
            return Rescaled(rows, size, unit)
    short, long = size < least, size == math.inf
    unit = unit.masked_fill_(short, 1 / UNIT).masked_fill_(long, UNIT)
    rows = rows / unit
    # The copy may be summed in another order, so ordinary rows keep their first size.
    return Rescaled(rows, torch.where(short | long, _size(rows, squared), size), unit)


def norms(rows: Tensor) -> Tensor:
    """Return the norms along the last axis, [...]; to divide rows by them, use ``directions``."""
    _, size, unit = rescale_for_safe_norm(rows)
    return (size * unit).squeeze(-1)


def directions(rows: Tensor) -> Tensor:
    """Return x / ||x|| along the last axis, and 0 for x = 0."""
    measured = rescale_for_safe_norm(rows)
    return measured.rows / measured.divisor


def _size(rows: Tensor, squared: bool) -> Tensor:
    return rows.square().sum(-1, keepdim=True) if squared else rows.norm(dim=-1, keepdim=True)
