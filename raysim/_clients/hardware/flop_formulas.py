"""FLOP formulas for matrix products, convolutions and attention, where torch's counter has none or a wrong one.

A formula gets an operation's arguments and its result. A multiplication and its addition are two operations.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

Formula = Callable[[Sequence[Any], Any], int]


def _stored_element_count(x: Tensor) -> int:
    """Return how many numbers a tensor holds; a sparse one leaves out its zeros."""
    if x.layout == torch.strided:
        return x.numel()
    return (x.coalesce() if x.is_sparse else x).values().numel()


def _matmul_flops(a: Tensor, b: Tensor) -> int:
    """Return the operations of a [..., n, k] times b [..., k, m] or [k]."""
    rows = a.shape[-2] if a.ndim > 1 else 1
    columns = b.shape[-1] if b.ndim > 1 else 1
    if b.layout == torch.strided:
        return 2 * _stored_element_count(a) * columns
    if a.layout == torch.strided:
        return 2 * rows * _stored_element_count(b)
    # Each number in column i of a meets each in row i of b.
    in_column_K = a.to_sparse().coalesce().indices()[-1].bincount(minlength=a.shape[-1])
    in_row_K = b.to_sparse().coalesce().indices()[-2].bincount(minlength=a.shape[-1])
    return 2 * int((in_column_K * in_row_K).sum())


def _grouped_matmul_flops(args: Sequence[Any], out: Tensor) -> int:
    """Each group, such as the tokens of one expert, has its own matrix. Nothing is computed behind the last offset."""
    a, b = args[:2]
    offsets = args[2] if len(args) > 2 else None
    sizes = [a.shape[-2], a.shape[-1], b.shape[-1]]
    if offsets is None:
        return 2 * len(a) * math.prod(sizes)
    divided = {(2, 3): 0, (2, 2): 1, (3, 2): 2}[a.ndim, b.ndim]
    sizes[divided] = int(offsets[-1])
    return 2 * math.prod(sizes)


def _bilinear_flops(args: Sequence[Any], out: Tensor) -> int:
    """Two factors are multiplied first, and their result with the third."""
    shapes = []
    for factor, missing in zip(args[:3], args[3:6], strict=True):
        sizes = iter(factor.shape)
        shapes.append([1 if axis in missing else next(sizes) for axis in range(factor.ndim + len(missing))])
    first = list(map(max, shapes[0], shapes[1]))
    kept = [1 if axis in args[6] and axis in args[5] else size for axis, size in enumerate(first)]
    return 2 * math.prod(first) + 2 * math.prod(map(max, kept, shapes[2]))


def _attention_flops(query: Tensor, key: Tensor, value: Tensor) -> int:
    return 2 * math.prod(query.shape[:-1]) * key.shape[-2] * (query.shape[-1] + value.shape[-1])


def _conv_backward_flops(args: Sequence[Any], out: Any) -> int:
    """Each gradient takes as much as the forward pass. torch's formula forgets groups in that of the weights."""
    grad, x, weight = args[:3]
    is_transposed, wanted = args[7], args[10]
    places = x if is_transposed else grad
    return 2 * weight.numel() * (places.numel() // places.shape[1]) * sum(wanted[:2])


def _map_names_to_formula(names: str, formula: Formula) -> dict[str, Formula]:
    return dict.fromkeys(names.split(), formula)


FORMULAS: dict[str, Formula] = {
    **_map_names_to_formula(
        "mm bmm mv dot vdot _int_mm _sparse_sparse_matmul _sparse_mm_reduce_impl hspmm",
        lambda args, out: _matmul_flops(*args[:2]),
    ),
    **_map_names_to_formula(
        "addmm addmm_ baddbmm baddbmm_ addbmm addbmm_ addmv addmv_ _addmm_activation _sparse_addmm sspaddmm",
        lambda args, out: _matmul_flops(*args[1:3]),
    ),
    # The distances of all pairs are a product too.
    **_map_names_to_formula(
        "_cdist_forward _euclidean_dist", lambda args, out: 2 * out.numel() * args[0].shape[-1]
    ),
    "_cdist_backward": lambda args, out: 2 * args[0].numel() * args[1].shape[-1],
    "_sparse_mm_reduce_impl_backward": lambda args, out: _matmul_flops(args[0], args[2]) * sum(args[5]),
    "sparse_sampled_addmm": lambda args, out: 2 * _stored_element_count(args[0]) * args[1].shape[-1],
    "_weight_int8pack_mm": lambda args, out: 2 * out.numel() * args[0].shape[-1],
    "_grouped_mm": _grouped_matmul_flops,
    "_trilinear": _bilinear_flops,
    "conv_tbc": lambda args, out: 2 * args[1].numel() * math.prod(out.shape[:2]),
    "convolution_backward": _conv_backward_flops,
    "_scaled_dot_product_flash_attention_for_cpu": lambda args, out: _attention_flops(*args[:3]),
    "_scaled_dot_product_flash_attention_for_cpu_backward": lambda args, out: (
        2 * _attention_flops(*args[1:4])
    ),
}
"""By the name of an operation in ``torch.ops.aten``."""
