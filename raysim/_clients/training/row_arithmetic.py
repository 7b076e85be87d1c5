"""Arithmetic on rows [C, P] with coefficients that are a number for all rows, or a column [C, 1].

torch's fused operations accept only plain numbers (``alpha=``, ``value=``), so each function has two cases. All write
in place. With plain numbers they take one pass over memory if the buffers are contiguous; otherwise torch.compile
rejects ``out=``.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

from raysim._core.interfaces import Coefficient
from raysim._core.machine import portable_kernels


def is_zero(a: Coefficient) -> bool:
    """Return whether a term with this coefficient can be left out; False for a column, since some rows may need it."""
    return not isinstance(a, Tensor) and a == 0


def is_one(a: Coefficient) -> bool:
    """Return whether this factor can be left out."""
    return not isinstance(a, Tensor) and a == 1


def some(a: Coefficient, index_A: Tensor) -> Coefficient:
    """Return the coefficients of the rows ``index_A``; a coefficient common to all rows is unchanged."""
    return a[index_A] if isinstance(a, Tensor) and a.dim() == 2 else a


def add(x_CP: Tensor, y_CP: Tensor, a: Coefficient) -> None:
    """Add: x <- x + a y; y may be one row [P] for all."""
    if isinstance(a, Tensor):
        x_CP.addcmul_(y_CP, a)
    else:
        x_CP.add_(y_CP, alpha=a)


def decay_and_add(x_CP: Tensor, y_CP: Tensor, a: Coefficient) -> None:
    """Accumulate: x <- a x + y."""
    if isinstance(a, Tensor) or not x_CP.is_contiguous():
        x_CP.mul_(a).add_(y_CP)
    else:
        torch.add(y_CP, x_CP, alpha=a, out=x_CP)


def root_into(x_CP: Tensor, y_CP: Tensor) -> None:
    """Square root: x <- sqrt(y)."""
    if portable_kernels.ACTIVE:
        x_CP.copy_(portable_kernels.square_root(y_CP))
    elif x_CP.is_contiguous():
        torch.sqrt(y_CP, out=x_CP)
    else:
        x_CP.copy_(y_CP).sqrt_()


def subtract_quotient(x_CP: Tensor, over_CP: Tensor, under_CP: Tensor, a: Coefficient) -> None:
    """Scaled step: x <- x - a over / under; ``under_CP`` may be overwritten."""
    if isinstance(a, Tensor):
        x_CP.addcmul_(under_CP.reciprocal_().mul_(over_CP), a, value=-1)
    else:
        x_CP.addcdiv_(over_CP, under_CP, value=-a)


def one_minus_power(a: Coefficient, exponent_C1: Tensor) -> Tensor:
    """1 - a^exponent for 0 <= a < 1, without the digits that float32 would lose for a near 1."""
    log = torch.log(a) if isinstance(a, Tensor) else math.log(a) if a > 0 else -math.inf
    return -torch.expm1(exponent_C1 * log)
