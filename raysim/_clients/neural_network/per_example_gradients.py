"""The gradient of each example of a batch, from one backward pass for all of them.

A linear layer's gradient for one example is Σ_t z_t h_t^T over positions t, where h is its input and z the gradient by
its output. Its squared norm is Σ_st (z_s · z_t)(h_s · h_t), which for one position is |z|² |h|² (Goodfellow 2015,
https://arxiv.org/abs/1510.01799). So large gradients are measured and added up without ever being stored.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional as F
from torch.overrides import TorchFunctionMode

FEW_CHANNELS = 8
"""With fewer, a convolution's windows are copied faster along the image than along the channels."""


class Unsuited(Exception):
    """The network uses a parameter in a way for which there is no formula here."""


class DenseGradients(NamedTuple):
    """A parameter's gradient for each example, [B, *shape]."""

    grad_B: Tensor

    def squares(self) -> Tensor:
        """Return each example's squared norm, [B]."""
        return _squared_row_norms(self.grad_B.reshape(len(self.grad_B), -1))

    def add_to(self, total: Tensor, factor_B: Tensor) -> None:
        """Add the gradients, each times its factor, to a tensor of the parameter's shape."""
        total.view(-1).addmv_(self.grad_B.reshape(len(factor_B), -1).mT, factor_B)

    def dense(self) -> Tensor:
        """Return the gradients, [B, *shape]."""
        return self.grad_B


class OuterProductGradients(NamedTuple):
    """Gradients Σ_t z_t h_t^T of a matrix or of a convolution's filters.

    Args:
        z_BTO: gradients by the outputs at each position.
        h_BTI: the inputs there.
        shape: of the weights. A convolution's inputs have their channels last.
    """

    z_BTO: Tensor
    h_BTI: Tensor
    shape: torch.Size

    def squares(self) -> Tensor:
        """As ``DenseGradients.squares``."""
        z, h = self.z_BTO, self.h_BTI
        if z.shape[1] == 1:
            return _squared_row_norms(z[:, 0]) * _squared_row_norms(h[:, 0])
        return (torch.bmm(z, z.mT) * torch.bmm(h, h.mT)).sum((1, 2)).clamp_(min=0)

    def add_to(self, total: Tensor, factor_B: Tensor) -> None:
        """As ``DenseGradients.add_to``."""
        z_On, h_nI = (self.z_BTO * factor_B.view(-1, 1, 1)).flatten(0, 1).mT, self.h_BTI.flatten(0, 1)
        if len(self.shape) == 2:
            total.addmm_(z_On, h_nI)
        else:
            total.add_(self._reshape_like_filters((z_On @ h_nI).unsqueeze(0))[0].view_as(total))

    def dense(self) -> Tensor:
        """As ``DenseGradients.dense``."""
        return self._reshape_like_filters(torch.bmm(self.z_BTO.mT, self.h_BTI))

    def cheapest_representation(self) -> OuterProductGradients | DenseGradients:
        """Return the gradients themselves where they are smaller than the products of all pairs of positions."""
        (_, T, O), I = self.z_BTO.shape, self.h_BTI.shape[2]
        return DenseGradients(self.dense()) if T > 1 and T * (I + O) > I * O else self

    def _reshape_like_filters(self, grad_BOI: Tensor) -> Tensor:
        outputs, channels, *kernel = self.shape
        return grad_BOI.view(-1, outputs, *kernel, channels).movedim(-1, 2).contiguous()


class EmbeddingGradients(NamedTuple):
    """Gradients of an embedding with so many rows: z_t is added to the row of token t."""

    z_BTO: Tensor
    token_BT: Tensor
    rows: int

    def squares(self) -> Tensor:
        """As ``DenseGradients.squares``."""
        same_BTT = self.token_BT.unsqueeze(1) == self.token_BT.unsqueeze(2)
        return (torch.bmm(self.z_BTO, self.z_BTO.mT) * same_BTT).sum((1, 2)).clamp_(min=0)

    def add_to(self, total: Tensor, factor_B: Tensor) -> None:
        """As ``DenseGradients.add_to``."""
        total.index_add_(0, self.token_BT.flatten(), (self.z_BTO * factor_B.view(-1, 1, 1)).flatten(0, 1))

    def dense(self) -> Tensor:
        """As ``DenseGradients.dense``."""
        (B, _, O), device = self.z_BTO.shape, self.z_BTO.device
        row_BT = self.token_BT + self.rows * torch.arange(B, device=device).unsqueeze(1)
        grad_nO = self.z_BTO.new_zeros(B * self.rows, O)
        return grad_nO.index_add_(0, row_BT.flatten(), self.z_BTO.flatten(0, 1)).view(B, self.rows, O)


Gradients = DenseGradients | OuterProductGradients | EmbeddingGradients
Formula = Callable[[Tensor], Gradients]
"""From the gradient by a function's output to the gradients of one of its parameters."""


def _squared_row_norms(rows_Bn: Tensor) -> Tensor:
    return torch.linalg.vector_norm(rows_Bn, dim=1).square_()


def example_gradients(
    loss: Callable[[], Tensor], named: Mapping[str, Tensor], B: int
) -> tuple[Tensor, dict[str, Gradients]]:
    """Return a loss, and each example's part in its gradient for the parameters that have one.

    The result is only right if examples lie along the first axis of all layers, and do not affect each other.

    Args:
        loss: computes the sum of the examples' losses.
        named: the parameters that it uses, which require a gradient.
        B: number of examples.

    Raises:
        Unsuited: a parameter is used in another way than the functions in ``_FUNCTIONS`` do.
    """
    with torch.enable_grad(), _Watching(named, B) as watching:
        total = loss()
    calls = watching.calls
    if not calls:
        raise Unsuited
    found = torch.autograd.grad(total, [*(zero for zero, _ in calls), *named.values()], allow_unused=True)
    if any(grad is not None for grad in found[len(calls) :]):
        raise Unsuited
    uses: dict[str, list[Gradients]] = {}
    for z, (_, formulas) in zip(found, calls, strict=False):
        for name, formula in formulas if z is not None else ():
            uses.setdefault(name, []).append(formula(z.float()))
    return total.detach(), {name: _sum_gradients_over_uses(parts) for name, parts in uses.items()}


def _sum_gradients_over_uses(uses: list[Gradients]) -> Gradients:
    """Return the gradients of a parameter from those of its uses. The norm is that of their sum."""
    first = uses[0]
    products = [
        u for u in uses if isinstance(u, OuterProductGradients) and isinstance(first, OuterProductGradients)
    ]
    if len(uses) > 1 and len(products) == len(uses):
        z_BTO, h_BTI = (torch.cat(parts, 1) for parts in zip(*(u[:2] for u in products), strict=True))
        first = OuterProductGradients(z_BTO, h_BTI, products[0].shape)
    elif len(uses) > 1:
        return DenseGradients(sum((use.dense() for use in uses[1:]), first.dense()))
    return first.cheapest_representation() if isinstance(first, OuterProductGradients) else first


class _Watching(TorchFunctionMode):
    """Records the calls that use parameters. They get them without gradient, so autograd finds all other uses."""

    def __init__(self, named: Mapping[str, Tensor], B: int) -> None:
        super().__init__()
        self._names, self._B = {id(p): name for name, p in named.items()}, B
        self.calls: list[tuple[Tensor, list[tuple[str, Formula]]]] = []

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func not in _FUNCTIONS:
            return func(*args, **kwargs)
        call = _FUNCTIONS[func](*args, **kwargs)
        used = {id(p): formula for p, formula in call.formulas if id(p) in self._names}
        if not used:
            return func(*args, **kwargs)
        fixed = lambda value: value.detach() if id(value) in used else value
        if call.output:
            out = call.output()
        else:
            out = func(
                *args[:1], *map(fixed, args[1:]), **{name: fixed(value) for name, value in kwargs.items()}
            )
        if out.dim() < 2 or len(out) != self._B:
            raise Unsuited
        # The gradient by an added zero is that by the output, even if the next layer overwrites this.
        zero = out.new_zeros(()).expand_as(out).requires_grad_()
        self.calls.append((zero, [(self._names[id(p)], f) for p, f in call.formulas if id(p) in used]))
        return out + zero


# ---- formulas, with the arguments of torch's functions -------------------------------------------------------------


class _RecordedCall(NamedTuple):
    """A call of one of torch's functions.

    Args:
        formulas: for each of its parameters; none if the call has no formula.
        output: computes its result faster than the function does.
    """

    formulas: Sequence[tuple[Tensor | None, Formula]] = ()
    output: Callable[[], Tensor] | None = None


def _flatten_position_axes(t: Tensor, width: int) -> Tensor:
    """Return [B, ..., width] as [B, T, width]."""
    return t.detach().float().reshape(len(t), -1, width)


def _record_linear(input: Tensor, weight: Tensor, bias: Tensor | None = None) -> _RecordedCall:
    if weight.dim() != 2 or (bias is not None and bias.shape != weight.shape[:1]):
        return _RecordedCall()
    O, I = weight.shape
    matrix = lambda z: OuterProductGradients(
        _flatten_position_axes(z, O), _flatten_position_axes(input, I), weight.shape
    )
    return _RecordedCall(
        [
            (weight, matrix),
            (bias, lambda z: DenseGradients(z if z.dim() == 2 else _flatten_position_axes(z, O).sum(1))),
        ]
    )


def _record_convolution(
    input: Tensor,
    weight: Tensor,
    bias: Tensor | None = None,
    stride: Any = 1,
    padding: Any = 0,
    dilation: Any = 1,
    groups: int = 1,
) -> _RecordedCall:
    if groups != 1 or input.dim() != weight.dim():
        return _RecordedCall()
    O, channels, *kernel = weight.shape
    windows = functools.cache(
        lambda: _unfold_patches(input.detach().float(), kernel, stride, padding, dilation)
    )

    def output() -> Tensor:
        h_BTI, size = windows()
        out_BOT = torch.bmm(
            weight.detach().movedim(1, -1).reshape(1, O, -1).expand(len(h_BTI), -1, -1), h_BTI.mT
        )
        return (out_BOT if bias is None else out_BOT.add_(bias.detach().unsqueeze(1))).view(-1, O, *size)

    by_position = lambda z: _flatten_position_axes(z.movedim(1, -1), O)
    filters = lambda z: OuterProductGradients(by_position(z), windows()[0], weight.shape)
    # The windows are needed anyway, and a CPU convolves an image with few channels slowly.
    first = input.is_cpu and channels < FEW_CHANNELS and not input.requires_grad
    plain = all(p is None or p.is_leaf for p in (weight, bias))  # others need their gradient
    formulas = [(weight, filters), (bias, lambda z: DenseGradients(by_position(z).sum(1)))]
    return _RecordedCall(formulas, output if first and plain else None)


def _unfold_patches(
    x: Tensor, kernel: list[int], stride: Any, padding: Any, dilation: Any
) -> tuple[Tensor, torch.Size]:
    """Return what a convolution reads at each position, [B, T, I] with channels last, and the size of its output."""
    axes, h = len(kernel), x.movedim(1, -1)
    each = lambda value: list(value) * (axes // len(value)) if isinstance(value, Sequence) else [value] * axes
    spans = [d * (k - 1) for d, k in zip(each(dilation), kernel, strict=True)]
    around = spans if padding == "same" else [2 * p for p in each(0 if padding == "valid" else padding)]
    if any(around):
        h = F.pad(h, [0, 0, *(n for p in reversed(around) for n in (p // 2, p - p // 2))])
    for axis, (span, s, d) in enumerate(zip(spans, each(stride), each(dilation), strict=True), 1):
        h = h.unfold(axis, span + 1, s)[..., ::d]
    h, size = h.movedim(axes + 1, -1), h.shape[1 : axes + 1]  # [B, *positions, *kernel, channels]
    if x.shape[1] >= FEW_CHANNELS:
        return h.reshape(len(h), size.numel(), -1), size
    positions_last = h.movedim(tuple(range(1, axes + 1)), tuple(range(-axes, 0)))
    return positions_last.reshape(len(h), -1, size.numel()).mT, size


def _record_embedding(
    input: Tensor,
    weight: Tensor,
    padding_idx: int | None = None,
    max_norm: float | None = None,
    norm_type: float = 2.0,
    scale_grad_by_freq: bool = False,
    sparse: bool = False,
) -> _RecordedCall:
    def rows(z: Tensor) -> Gradients:
        token_BT, z_BTO = input.reshape(len(z), -1).long(), _flatten_position_axes(z, weight.shape[1])
        if padding_idx is not None:
            z_BTO = z_BTO * (token_BT != padding_idx % len(weight)).unsqueeze(2)
        found = EmbeddingGradients(z_BTO, token_BT, len(weight))
        return DenseGradients(found.dense()) if token_BT.shape[1] ** 2 > weight.numel() else found

    return _RecordedCall() if max_norm is not None or scale_grad_by_freq else _RecordedCall([(weight, rows)])


def _record_layer_norm(
    input: Tensor,
    normalized_shape: Sequence[int],
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    eps: float = 1e-5,
) -> _RecordedCall:
    summed = lambda t: DenseGradients(
        _flatten_position_axes(t, math.prod(normalized_shape)).sum(1).view(-1, *normalized_shape)
    )
    plain = lambda: F.layer_norm(input.detach().float(), normalized_shape, eps=eps)
    return _RecordedCall([(weight, lambda z: summed(z * plain())), (bias, summed)])


def _record_group_norm(
    input: Tensor,
    num_groups: int,
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    eps: float = 1e-5,
) -> _RecordedCall:
    summed = lambda t: DenseGradients(t.reshape(*t.shape[:2], -1).sum(2))
    plain = lambda: F.group_norm(input.detach().float(), num_groups, eps=eps)
    return _RecordedCall([(weight, lambda z: summed(z * plain())), (bias, summed)])


_FUNCTIONS: dict[Any, Callable[..., _RecordedCall]] = {
    F.linear: _record_linear,
    F.conv1d: _record_convolution,
    F.conv2d: _record_convolution,
    F.conv3d: _record_convolution,
    F.embedding: _record_embedding,
    F.layer_norm: _record_layer_norm,
    F.group_norm: _record_group_norm,
}
