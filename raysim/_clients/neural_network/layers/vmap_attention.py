"""Attention under ``vmap``: the examples of all clients pass through torch's kernels as one batch."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

ASKING = ("transformers.masking_utils", "transformers.modeling_attn_mask_utils")
"""Modules of transformers that check whether a mask hides anything, and drop it otherwise."""


def attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attn_mask: Tensor | None = None,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> Tensor:
    """Compute ``scaled_dot_product_attention``. ``vmap`` has no rule for the gradients of torch's fast kernels.

    ``KeyedRandomness`` computes attention with dropout, so none is left here.
    """
    if dropout_p:
        raise RuntimeError("Attention with dropout has no batching rule")
    return _Attention.apply(query, key, value, attn_mask, is_causal, scale, enable_gqa)


def _forward(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    mask: Tensor | None,
    causal: bool,
    scale: float | None,
    gqa: bool,
) -> Tensor:
    """Compute attention of [..., heads, length, width], with any number of axes in front."""
    front = query.shape[:-3]
    if len(front) > 1:  # torch's kernels take one axis of examples
        join = lambda t: t.expand(*front, *t.shape[-3:]).flatten(0, -4)
        query, key, value = map(join, (query, key, value))
        if mask is not None and mask.dim() > 3:
            mask = mask.flatten(0, -4) if mask.shape[:-3].numel() == 1 else join(mask)
    # Unlike F.scaled_dot_product_attention, this is not replaced in a stack:
    compute = torch.ops.aten.scaled_dot_product_attention
    out = compute(query, key, value, mask, 0.0, causal, scale=scale, enable_gqa=gqa)
    return out.unflatten(0, front) if len(front) > 1 else out


def _backward(
    grad: Tensor, query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, of_mask: bool, *options: Any
) -> tuple[Tensor, ...]:
    """Return the gradients with respect to query, key and value, and to the mask if ``of_mask`` is set."""
    with torch.enable_grad():
        query, key, value = (t.detach().requires_grad_() for t in (query, key, value))
        mask = mask.detach().requires_grad_() if of_mask and mask is not None else mask
        wanted = [t for t in (query, key, value, mask) if t is not None and t.requires_grad]
        return torch.autograd.grad(_forward(query, key, value, mask, *options), wanted, grad)


class _AttentionGradient(torch.autograd.Function):
    """The backward pass; it has no gradient itself."""

    forward = staticmethod(_backward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        """Save nothing."""

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once."""
        gradients = _AttentionGradient.apply(
            *_move_client_axis_first(info.batch_size, in_dims, inputs, 4, inputs[5])
        )
        return gradients, (0,) * len(gradients)


class _Attention(torch.autograd.Function):
    """The forward pass, with ``_AttentionGradient`` as its backward pass."""

    forward = staticmethod(_forward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Tensor) -> None:
        """Save tensors for the backward pass, which computes attention again."""
        *tensors, ctx.causal, ctx.scale, ctx.gqa = inputs
        ctx.save_for_backward(*tensors)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        """Return the gradients with respect to query, key, value and mask."""
        options = (ctx.needs_input_grad[3], ctx.causal, ctx.scale, ctx.gqa)
        gradients = _AttentionGradient.apply(grads[0], *ctx.saved_tensors, *options)
        return *gradients, *[None] * (7 - len(gradients))

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once."""
        return _Attention.apply(*_move_client_axis_first(info.batch_size, in_dims, inputs, 3)), 0


def _move_client_axis_first(
    number: int, in_dims: tuple[int | None, ...], inputs: tuple[Any, ...], at_mask: int, every: bool = False
) -> list[Any]:
    """Move the axis of clients to the front, and add it where a tensor has none.

    Args:
        number: number of clients.
        in_dims: the axis of clients in each input.
        inputs: the mask and, before it, tensors with axes of their own for examples.
        at_mask: position of the mask, which may have fewer axes. It stays as it is if clients share it.
        every: whether each client needs a mask of its own, for its gradient.
    """
    arranged = list(inputs)
    for i, (t, axis) in enumerate(zip(inputs, in_dims, strict=True)):
        if isinstance(t, Tensor) and (i != at_mask or axis is not None or every):
            arranged[i] = t.expand(number, *t.shape) if axis is None else t.movedim(axis, 0)
    mask, axes = arranged[at_mask], arranged[0].dim()
    if isinstance(mask, Tensor) and (in_dims[at_mask] is not None or every):
        arranged[at_mask] = mask.reshape(number, *[1] * (axes - mask.dim()), *mask.shape[1:])
    return arranged


def disable_hf_mask_skipping() -> None:
    """Make transformers apply every mask in a stack, because masks differ between clients.

    It always applies them while it traces a graph, when masks have no values; this makes it treat stacks the same.
    """
    for name in ASKING:
        module = sys.modules.get(name)
        asks = getattr(module, "is_tracing", None)
        if asks is not None and not isinstance(asks, functools.partial):
            module.is_tracing = functools.partial(_is_traced_or_vmapped, asks)  # type: ignore[union-attr]  # it exists


def _is_traced_or_vmapped(asks: Callable[[Any], bool], t: Any = None) -> bool:
    if asks(t) or not isinstance(t, Tensor) or not t.numel():
        return asks(t)
    try:
        t.reshape(-1)[0].item()
    except RuntimeError:  # vmap raises it for a stack
        return True
    return False
