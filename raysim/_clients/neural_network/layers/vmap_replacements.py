"""Replacements for those of torch's functions that ``vmap`` cannot batch over clients.

Each device has kernels of its own, so a network may need this on a GPU and not on a CPU. Torch lacks batching rules for
the fast kernels of attention, recurrent layers, RMS normalisation and others; it then computes one client after the
other, or fails.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.neural_network.layers.clients_as_channels import with_folding
from raysim._clients.neural_network.layers.function_overrides import Functions, ReplacedFunctions
from raysim._clients.neural_network.layers.recurrent import recurrent, vmappable_rnn_cell
from raysim._clients.neural_network.layers.vmap_attention import attention
from raysim._core.machine.torch_internals import tree_map, weight_norm


@contextmanager
def stackable(device: torch.device, autocast: bool, target: str = "", folds: bool = False) -> Iterator[None]:
    """Compute with operations that ``vmap`` supports.

    Args:
        device: where tensors are.
        autocast: whether the network computes in bfloat16.
        target: the kind of device to choose functions for, "cpu" or another; that of ``device`` by default.
        folds: fold clients into channels, which ordinary autograd needs; see ``clients_as_channels.py``.
    """
    on_cpu = (target or device.type) == "cpu"
    functions = _vmap_replacements(on_cpu, device.type if autocast else "", folds)
    # This switch works for CPUs too, whose fast kernel has no rule either:
    fast = on_cpu and torch.backends.cuda.flash_sdp_enabled()
    if fast:
        torch.backends.cuda.enable_flash_sdp(False)
    try:
        if functions:
            with ReplacedFunctions(functions):
                yield
        else:
            yield
    finally:
        if fast:
            torch.backends.cuda.enable_flash_sdp(True)


@functools.cache
def _vmap_replacements(on_cpu: bool, autocast: str, folds: bool) -> Functions:
    """Return the functions to replace; ``autocast`` is a kind of device, or "" for float32."""
    if on_cpu:
        replacements = {F.scaled_dot_product_attention: F.scaled_dot_product_attention} if autocast else {}
    else:
        replacements = {**CELLS, **LAYERS, **OTHERS, F.scaled_dot_product_attention: attention}
        if not autocast:
            replacements[F.linear] = _linear
    half = {F.scaled_dot_product_attention, *LAYERS} if autocast else set()
    norms = (F.batch_norm, F.instance_norm, *((F.layer_norm, F.rms_norm) if on_cpu else ()))
    replacements |= {f: _wrap_norm_in_float32(f) for f in norms if autocast}
    replacements = {
        f: wrap_in_bfloat16(own, autocast) if f in half else own for f, own in replacements.items()
    }
    return with_folding(replacements) if folds else replacements


def _wrap_norm_in_float32(normalise: Callable[..., Tensor]) -> Callable[..., Tensor]:
    """Normalise in float32; inside ``vmap``, the kernel would get statistics and inputs of different types."""
    return lambda x, *args, **kwargs: normalise(x.float(), *args, **kwargs).to(x.dtype)


def wrap_in_bfloat16(function: Callable[..., Any], kind: str) -> Callable[..., Any]:
    """Compute in bfloat16 on this kind of device.

    Inside ``vmap``, autocast would leave some inputs or steps in float32; cuDNN's recurrent layers it would compute in
    float16.
    """

    def run(*args: Any, **kwargs: Any) -> Any:
        half = lambda t: t.to(torch.bfloat16) if isinstance(t, Tensor) and t.is_floating_point() else t
        with torch.autocast(kind, enabled=False):
            return function(*tree_map(half, args), **tree_map(half, kwargs))

    return run


# ---- functions without weights, or with few --------------------------------------------------------------------------


def _linear(input: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    """Under vmap, torch would multiply the bias by 1 in both passes, which a GPU needs launches for."""
    out = F.linear(input, weight)
    return out if bias is None else out + bias


def _rms_norm(
    x: Tensor, shape: Sequence[int], weight: Tensor | None = None, eps: float | None = None
) -> Tensor:
    wide = x.to(torch.promote_types(x.dtype, torch.float32))
    axes = tuple(range(-len(shape), 0))
    eps = torch.finfo(wide.dtype).eps if eps is None else eps
    out = wide * torch.rsqrt(wide.square().mean(axes, keepdim=True) + eps)
    return (out if weight is None else out * weight).to(x.dtype)


def _weight_norm(v: Tensor, g: Tensor, dim: int = 0) -> Tensor:
    others = [axis for axis in range(v.dim()) if axis != dim % v.dim() or dim == -1]
    return v * (g / v.square().sum(others, keepdim=True).sqrt())


def _bilinear(x: Tensor, y: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    out = torch.einsum("...i,oij,...j->...o", x, weight, y)
    return out if bias is None else out + bias


def _embedding_bag(
    tokens: Tensor,
    weight: Tensor,
    offsets: Tensor | None = None,
    max_norm: float | None = None,
    norm_type: float = 2,
    scale_grad_by_freq: bool = False,
    mode: str = "mean",
    sparse: bool = False,
    per_sample_weights: Tensor | None = None,
    include_last_offset: bool = False,
    padding_idx: int | None = None,
) -> Tensor:
    """Sum, average or take the maximum over the rows of a table for each bag, [B, length]."""
    if tokens.dim() != 2 or max_norm is not None or scale_grad_by_freq:
        how = (max_norm, norm_type, scale_grad_by_freq, mode, sparse)
        return F.embedding_bag(
            tokens, weight, offsets, *how, per_sample_weights, include_last_offset, padding_idx
        )
    rows = F.embedding(tokens, weight)
    real = tokens != (-1 if padding_idx is None else padding_idx % len(weight))
    number = real.sum(1, keepdim=True)
    if mode == "max":
        return rows.masked_fill(~real.unsqueeze(-1), -torch.inf).amax(1).masked_fill(number == 0, 0)
    share = real.to(rows.dtype) if per_sample_weights is None else real * per_sample_weights
    total = (rows * share.unsqueeze(-1)).sum(1)
    return total if mode == "sum" else total / number.clamp(min=1)


LAYERS: Functions = {
    torch.lstm: recurrent("lstm"),
    torch.gru: recurrent("gru"),
    torch.rnn_tanh: recurrent("rnn_tanh"),
    torch.rnn_relu: recurrent("rnn_relu"),
}
CELLS: Functions = {
    torch.lstm_cell: vmappable_rnn_cell("lstm"),
    torch.gru_cell: vmappable_rnn_cell("gru"),
    torch.rnn_tanh_cell: vmappable_rnn_cell("rnn_tanh"),
    torch.rnn_relu_cell: vmappable_rnn_cell("rnn_relu"),
}
OTHERS: Functions = {
    torch.rms_norm: _rms_norm,
    weight_norm: _weight_norm,
    torch.bilinear: _bilinear,
    F.embedding_bag: _embedding_bag,
}
