"""Elementwise arithmetic on the rows of a block of clients, in one pass over memory and on all threads.

torch takes a pass for each operation, on one thread, and needs a copy of rows that are scattered over a store. The
compiled loop rounds after each operation as torch does, so both give the same bits.
"""

from __future__ import annotations

import sys
from typing import Literal, NamedTuple, TypeVar

import numpy as np
import torch
from torch import Tensor

from raysim._clients.hardware import threads

T = TypeVar("T")
LONG = 1 << 12
"""Numbers in a row from which the compiled loops are worth their call."""
_BY_TORCH = {"+": torch.add, "-": torch.sub, "*": torch.mul, "/": torch.div}


class ScatteredRows(NamedTuple):
    """Some rows of a tensor, without a copy, as ``ClientState.operand`` may return them.

    Args:
        all_NP: the tensor.
        slot_C: the positions of the rows, all different.
    """

    all_NP: Tensor
    slot_C: np.ndarray


Operand = Tensor | ScatteredRows | float
"""Rows [C, P], one row [P] for all clients, a column [C, 1], or a number."""
Operation = tuple[Literal["+", "-", "*", "/"], Operand]


def is_worth_numba_kernel(rows: Tensor) -> bool:
    """Return whether compiled loops are to work on these rows. The gain alone does not pay for loading Numba."""
    return (
        _is_readable_by_address(rows)
        and rows.shape[-1] >= LONG
        and "raysim._clients.numba_kernels.network_program" in sys.modules
    )


def row_addresses(rows_CP: Tensor | ScatteredRows) -> np.ndarray:
    """Return the address of each float32 row."""
    all_NP, slot_C = rows_CP if isinstance(rows_CP, ScatteredRows) else (rows_CP, np.arange(len(rows_CP)))
    return all_NP.data_ptr() + 4 * all_NP.stride(0) * slot_C


def combine_elementwise(
    first: Tensor | ScatteredRows, *operations: Operation, out: Tensor | None = None
) -> Tensor:
    """Return rows [C, P], computed from left to right: the arguments ``a, ("-", b), ("*", c)`` give (a - b) c.

    The bits are those of torch, but long rows take one pass over memory.

    Args:
        first: rows [C, P], or one row [P].
        operations: "+", "-", "*" or "/", each with rows, a row, a column [C, 1] or a number.
        out: rows for the result, which may be ``first`` but no other operand; None for new ones.
    """
    if out is not None:
        combine_elementwise_into(out, first, *operations)
        return out
    shape = np.broadcast_shapes(
        _operand_shape(first), *(_operand_shape(operand) for _, operand in operations)
    )
    rows_CP = _backing_tensor(first).new_empty(shape)
    combine_elementwise_into(rows_CP, first, *operations)
    return rows_CP


def combine_elementwise_into(
    target: Tensor | ScatteredRows, first: Tensor | ScatteredRows, *operations: Operation
) -> None:
    """As ``combine_elementwise``, into given rows. They may be ``first``, but must not overlap another operand."""
    operands = [first, *(operand for _, operand in operations)]
    if is_worth_numba_kernel(_backing_tensor(target)) and all(
        _is_readable_by_address(_backing_tensor(operand)) for operand in operands
    ):
        _combine_with_numba(target, operands, "=" + "".join(sign for sign, _ in operations))
        return
    rows_CP = _gather_if_scattered(target)
    result = _gather_if_scattered(first)
    for sign, operand in operations:
        result = _BY_TORCH[sign](result.expand_as(rows_CP), _gather_if_scattered(operand), out=rows_CP)
    if isinstance(target, ScatteredRows):
        target.all_NP[target.slot_C] = result.to(rows_CP)
    elif result is not target:
        target.copy_(result)


def set_to_zero(rows_CP: Tensor) -> None:
    """Overwrite rows with zeros."""
    if is_worth_numba_kernel(rows_CP):
        _combine_with_numba(rows_CP, [0.0], "=")
    else:
        rows_CP.zero_()


def _combine_with_numba(target: Tensor | ScatteredRows, operands: list[Operand], signs: str) -> None:
    from raysim._clients.numba_kernels.elementwise_and_topk import evaluate_row_expression

    C, P = _operand_shape(target)
    spread = [
        each if isinstance(each, ScatteredRows) else _backing_tensor(each).expand(C, P) for each in operands
    ]
    if any(_operand_shape(each) != (C, P) for each in spread):  # the loop would read other memory
        raise ValueError(f"Rows of shapes {[_operand_shape(each) for each in operands]} do not fit {(C, P)}.")
    operand_VC = np.array([row_addresses(each) for each in spread])
    is_number_V = np.array([_backing_tensor(each).stride(1) == 0 for each in spread])
    sign_V = np.frombuffer(signs.encode(), np.uint8)
    torch.autograd.graph.increment_version(_backing_tensor(target))  # torch does not see the loop write
    threads.split_among_threads(
        (0, C), evaluate_row_expression, row_addresses(target), operand_VC, is_number_V, sign_V, P
    )


def _is_readable_by_address(values: Tensor) -> bool:
    """Return whether a loop can read these values by the addresses of their rows."""
    if not values.is_cpu or values.dtype != torch.float32 or values.requires_grad:
        return False
    return values.dim() == 0 or values.stride(-1) == 1


def _backing_tensor(operand: Operand) -> Tensor:
    if isinstance(operand, ScatteredRows):
        return operand.all_NP
    return operand if isinstance(operand, Tensor) else torch.tensor(operand, dtype=torch.float32)


def _gather_if_scattered(operand: T | ScatteredRows) -> T | Tensor:
    return operand.all_NP[operand.slot_C] if isinstance(operand, ScatteredRows) else operand


def _operand_shape(operand: Operand) -> tuple[int, ...]:
    if isinstance(operand, ScatteredRows):
        return len(operand.slot_C), operand.all_NP.shape[1]
    return tuple(_backing_tensor(operand).shape)
