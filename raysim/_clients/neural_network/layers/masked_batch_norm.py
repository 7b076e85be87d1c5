"""Batch normalisation that ignores the examples that pad a batch.

Torch's own layer does not support padding. A stack uses this one only if its batches have too many different sizes to
compute each size apart, and under ``torch.compile``. The forward and backward pass allocate one tensor of the batch's
size each, because allocating takes longer than computing:

    z = w (x - m) / s + b,  m = Σ p x,  s² = Σ p (x - m)² + eps,  with p = 1/n for each of the n values that count
    dx = w/s (dz - p Σ dz - p (x - m)/s² Σ dz (x - m))
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

Moments = tuple[Tensor, Tensor]
"""Mean and variance of each channel, [F] each."""


def masked_batch_norm(
    x: Tensor, real_B: Tensor, affine: tuple[Tensor | None, Tensor | None], eps: float
) -> tuple[Tensor, Moments, Tensor]:
    """Normalise a batch.

    Args:
        x: [B, F, ...] with F channels.
        real_B: which examples are real and not padding.
        affine: w and b, [F] each; None means 1 and 0.
        eps: added to variances.

    Returns:
        z, the mean and variance of the real examples' values, and the number n of these per channel.
    """
    x_BFL = x.float().flatten(2) if x.dim() > 2 else x.float().unsqueeze(2)
    number = real_B.sum() * x_BFL.shape[2]
    weight_F, bias_F = affine
    weight_F = x_BFL.new_ones(x_BFL.shape[1]) if weight_F is None else weight_F
    bias_F = x_BFL.new_zeros(x_BFL.shape[1]) if bias_F is None else bias_F
    compute = _compilable_forward if torch.compiler.is_compiling() else _Normalisation.apply
    out, mean_F, var_F = compute(x_BFL, real_B / number, weight_F, bias_F, eps)
    return out.view(x.shape).to(x.dtype), (mean_F.detach(), var_F.detach()), number


def _forward(
    x_BFL: Tensor, share_B: Tensor, weight_F: Tensor, bias_F: Tensor, eps: float
) -> tuple[Tensor, Tensor, Tensor]:
    """Return z, m and the variance. Inputs may have a first axis of clients."""
    mean_F = weighted_batch_sum(share_B, x_BFL.sum(-1))
    out_BFL = x_BFL - _broadcast_per_channel(mean_F)
    var_F = weighted_batch_sum(share_B, torch.linalg.vector_norm(out_BFL, dim=-1).square())
    scale_F = weight_F * (var_F + eps).rsqrt()
    return out_BFL.mul_(_broadcast_per_channel(scale_F)).add_(_broadcast_per_channel(bias_F)), mean_F, var_F


def _compilable_forward(
    x_BFL: Tensor, share_B: Tensor, weight_F: Tensor, bias_F: Tensor, eps: float
) -> tuple[Tensor, Tensor, Tensor]:
    """Compute ``_forward`` for a compiler, which derives the backward pass and manages memory itself."""
    mean_F = weighted_batch_sum(share_B, x_BFL.sum(-1))
    centred_BFL = x_BFL - _broadcast_per_channel(mean_F)
    var_F = weighted_batch_sum(share_B, centred_BFL.square().sum(-1))
    return (
        centred_BFL * _broadcast_per_channel(weight_F * (var_F + eps).rsqrt())
        + _broadcast_per_channel(bias_F),
        mean_F,
        var_F,
    )


def _backward(
    grad_BFL: Tensor,
    x_BFL: Tensor,
    share_B: Tensor,
    weight_F: Tensor,
    mean_F: Tensor,
    var_F: Tensor,
    eps: float,
) -> tuple[Tensor, Tensor, Tensor]:
    """Return gradients with respect to x, w and b. Inputs may have a first axis of clients."""
    inverse_F = (var_F + eps).rsqrt()
    by_x_BFL = (x_BFL - _broadcast_per_channel(mean_F)).mul_(grad_BFL)
    total_F, along_F = (t.sum(-1).sum(-2) for t in (grad_BFL, by_x_BFL))
    tilt_F = inverse_F.square() * along_F
    tilt_BF1, flat_BF1 = (
        share_B[..., None, None] * _broadcast_per_channel(t) for t in (-tilt_F, mean_F * tilt_F - total_F)
    )
    # Four fast passes, because torch does not vectorise operations on three tensors:
    torch.mul(x_BFL, tilt_BF1, out=by_x_BFL)
    by_x_BFL.add_(flat_BF1).add_(grad_BFL).mul_(_broadcast_per_channel(weight_F * inverse_F))
    return by_x_BFL, along_F * inverse_F, total_F


def weighted_batch_sum(share_B: Tensor, values_BF: Tensor) -> Tensor:
    """Return the weighted sum over examples, [F], in float32 also where autocast would multiply in bfloat16."""
    if torch.is_autocast_enabled(values_BF.device.type):
        return (share_B.unsqueeze(-1) * values_BF).sum(-2)
    return (share_B.unsqueeze(-2) @ values_BF).squeeze(-2)


def _broadcast_per_channel(values_F: Tensor) -> Tensor:
    """Expand numbers per channel to broadcast with [B, F, L]."""
    return values_F[..., None, :, None]


class _Gradient(torch.autograd.Function):
    """The backward pass; it has no gradient itself."""

    forward = staticmethod(_backward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        """Save nothing."""

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once."""
        return _Gradient.apply(*_move_client_axis_first(info, in_dims, inputs)), (0, 0, 0)


class _Normalisation(torch.autograd.Function):
    """The forward pass, with ``_Gradient`` as its backward pass."""

    forward = staticmethod(_forward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        """Save tensors for the backward pass."""
        x_BFL, share_B, weight_F, _, ctx.eps = inputs
        ctx.mark_non_differentiable(*output[1:])
        ctx.save_for_backward(x_BFL, share_B, weight_F, *output[1:])

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor | None, ...]:
        """Return gradients with respect to x, w and b."""
        by_x_BFL, by_weight_F, by_bias_F = _Gradient.apply(grads[0], *ctx.saved_tensors, ctx.eps)
        return by_x_BFL, None, by_weight_F, by_bias_F, None

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once."""
        return _Normalisation.apply(*_move_client_axis_first(info, in_dims, inputs)), (0, 0, 0)


def _move_client_axis_first(info: Any, in_dims: tuple[int | None, ...], inputs: tuple[Any, ...]) -> list[Any]:
    """Move the axis of clients to the front, and add it where a tensor has none."""
    first = lambda t, axis: t.expand(info.batch_size, *t.shape) if axis is None else t.movedim(axis, 0)
    return [first(t, axis) if isinstance(t, Tensor) else t for t, axis in zip(inputs, in_dims, strict=True)]
