"""Compute the layers of a stack with one call of torch's own function, with the clients folded into the channels.

C clients with images [B, F, H, W] are one batch [B, C F, H, W]. Their convolutions are one grouped convolution, their
normalisations one normalisation, and so on (HFTA: Wang et al., MLSys 2021, https://arxiv.org/abs/2102.02344). The rules
of ``vmap`` would normalise in several passes, and copy the images wherever two layers want the clients on other axes.

These functions act directly inside the outermost ``vmap``, and ordinary autograd takes their backward pass. For any
other arguments, as inside ``torch.func.grad``, they return None, and torch's own rule applies.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.neural_network.layers.function_overrides import Functions
from raysim._core.machine.torch_internals import (
    is_batched,
    level_of,
    unsafe_view,
    unwrap_batched,
    wrap_batched,
)

OUTERMOST, PLAIN = 1, -1
"""The level of a tensor in the outermost transform of ``torch.func``, and outside all."""


def _is_per_client(x: Any) -> bool:
    return isinstance(x, Tensor) and level_of(x) == OUTERMOST and is_batched(x)


def _is_shared(x: Tensor | None) -> bool:
    return x is None or level_of(x) == PLAIN


def _can_fold(x: Any, *others: Tensor | None) -> bool:
    return _is_per_client(x) and x.dim() >= 2 and all(_is_shared(t) or _is_per_client(t) for t in others)


def _of_all_clients(x: Tensor, axis: int) -> Tensor:
    """Return the tensors of all clients as one, with the clients on this axis."""
    whole, now = unwrap_batched(x, OUTERMOST)
    return whole if now == axis else whole.movedim(now, axis)


def _fold(x: Tensor) -> tuple[Tensor, int]:
    """Return the batches [B, F, ...] of all clients as [B, C F, ...], and C."""
    x_BCF = _of_all_clients(x, 1)
    return x_BCF.flatten(1, 2), x_BCF.shape[1]


def _unfold(out: Tensor, clients: int) -> Tensor:
    """Undo ``_fold`` for a new tensor.

    Autograd must not see a view here. It would copy the whole gradient for an operation in place on it, such as a ReLU.
    """
    out_BCF = unsafe_view(out, (len(out), clients, out.shape[1] // clients, *out.shape[2:]))
    return wrap_batched(out_BCF, 1, OUTERMOST)


def _join(weight: Tensor | None, clients: int) -> Tensor | None:
    """Return the weights [F, ...] of all clients as [C F, ...]. Frozen ones are repeated."""
    if weight is None:
        return None
    each = weight.expand(clients, *weight.shape) if _is_shared(weight) else _of_all_clients(weight, 0)
    return each.flatten(0, 1).contiguous()


# ---- layers with weights ---------------------------------------------------------------------------------------------


def _convolve(
    function: Callable[..., Tensor],
    input: Tensor,
    weight: Tensor,
    bias: Tensor | None = None,
    *rest: Any,
    **named: Any,
) -> Tensor | None:
    """Compute a convolution or a transposed one; ``groups`` is the seventh argument of both."""
    if not _can_fold(input, weight, bias) or input.dim() != weight.dim():
        return None
    if _is_shared(weight) and _is_shared(bias):  # frozen weights serve all clients as one batch
        x_BC = _of_all_clients(input, 1)
        out = function(x_BC.flatten(0, 1), weight, bias, *rest, **named)
        return wrap_batched(unsafe_view(out, (*x_BC.shape[:2], *out.shape[1:])), 1, OUTERMOST)
    x, clients = _fold(input)
    if len(rest) > 3:
        rest = (*rest[:3], clients * rest[3], *rest[4:])
    else:
        named["groups"] = clients * named.get("groups", 1)
    return _unfold(function(x, _join(weight, clients), _join(bias, clients), *rest, **named), clients)


def _group_norm(
    input: Tensor,
    num_groups: int,
    weight: Tensor | None = None,
    bias: Tensor | None = None,
    *rest: Any,
    **named: Any,
) -> Tensor | None:
    if not _can_fold(input, weight, bias):
        return None
    x, clients = _fold(input)
    out = torch.group_norm(
        x, clients * num_groups, _join(weight, clients), _join(bias, clients), *rest, **named
    )
    return _unfold(out, clients)


def _normalise(function: Callable[..., Tensor], input: Tensor, *rest: Any, **named: Any) -> Tensor | None:
    """Compute batch or instance normalisation, all of whose further tensors have a number for each channel."""
    others = [value for value in (*rest, *named.values()) if isinstance(value, Tensor)]
    if not _can_fold(input, *others) or _updates_a_copy(function, rest, named):
        return None
    x, clients = _fold(input)
    join = lambda value: _join(value, clients) if isinstance(value, Tensor) else value
    return _unfold(
        function(x, *map(join, rest), **{name: join(value) for name, value in named.items()}), clients
    )


def _updates_a_copy(function: Callable[..., Tensor], rest: Sequence[Any], named: dict[str, Any]) -> bool:
    """Return whether a normalisation writes to running statistics that ``_join`` would copy."""
    statistics = ("running_mean", "running_var")
    names = (
        (*statistics, "weight", "bias")
        if function in (F.batch_norm, F.instance_norm)
        else ("", "", *statistics)
    )
    given = dict(zip((*names, "training"), rest, strict=False)) | named
    if not given.get("training", given.get("use_input_stats", function is F.instance_norm)):
        return False
    written = [given[name] for name in statistics if given.get(name) is not None]
    return not all(_is_per_client(t) and _of_all_clients(t, 0).is_contiguous() for t in written)


def _look_up_rows(
    weight: Tensor, indices: Tensor, padding_idx: int = -1, *rest: Any, **named: Any
) -> Tensor | None:
    """Look up rows. Torch's rule joins the clients' tables, and would spare only the first one's padding row."""
    if padding_idx < 0 or _is_shared(weight):
        return None
    out = torch.embedding(weight, indices, -1, *rest, **named)
    return torch.where((indices == padding_idx).unsqueeze(-1), out.detach(), out)


# ---- layers without weights ------------------------------------------------------------------------------------------


def _by_channel(function: Callable[..., Any], axes: int, input: Tensor, *rest: Any, **named: Any) -> Any:
    """Compute a function that treats each channel alone, if the input has these axes after its channels; 0 for any."""
    if not _can_fold(input) or input.dim() - 2 != (axes or max(1, input.dim() - 2)):
        return None
    x, clients = _fold(input)
    out = function(x, *rest, **named)
    return tuple(_unfold(part, clients) for part in out) if isinstance(out, tuple) else _unfold(out, clients)


def _pad(input: Tensor, pad: Sequence[int], *rest: Any, **named: Any) -> Tensor | None:
    return _by_channel(F.pad, 0, input, pad, *rest, **named) if len(pad) // 2 <= input.dim() - 2 else None


def _concatenate(tensors: Sequence[Tensor], dim: Any = 0, **others: Any) -> Tensor | None:
    """Concatenate channels, as a DenseNet does."""
    if others or dim != 1 or not tensors or not all(_can_fold(t) and t.dim() > 2 for t in tensors):
        return None
    return wrap_batched(torch.cat([_of_all_clients(t, 1) for t in tensors], 2), 1, OUTERMOST)


def _activate(function: Callable[..., Tensor], input: Tensor, *rest: Any, **named: Any) -> Tensor | None:
    """Compute an activation function. In place, torch's rule would write to a view; see ``_unfold``."""
    if not _is_per_client(input) or any(isinstance(value, Tensor) for value in (*rest, *named.values())):
        return None
    whole, axis = unwrap_batched(input, OUTERMOST)
    out = function(whole, *rest, **named)
    return input if out is whole else wrap_batched(out, axis, OUTERMOST)


def _add_in_place(x: Tensor, other: Any, **named: Any) -> Tensor | None:
    """Add a skip connection, likewise."""
    if not (_is_per_client(x) and _is_per_client(other) and x.dim() == other.dim()):
        return None
    whole, axis = unwrap_batched(x, OUTERMOST)
    whole.add_(_of_all_clients(other, axis), **named)
    return x


def _extreme(function: Callable[..., Tensor], input: Tensor, *rest: Any, **named: Any) -> Tensor | None:
    """Take the largest or smallest of all numbers. Ties share its gradient; torch's rule would give it to one."""
    return None if rest or named or not _is_per_client(input) else function(input.flatten(), 0)


def _requires_grad(x: Tensor) -> bool | None:
    """Under ``vmap`` torch answers False, and a network would silently leave out what it does for gradients."""
    return unwrap_batched(x, OUTERMOST)[0].requires_grad if _is_per_client(x) else None


def convolve_channels_last(input: Tensor, *rest: Any, **named: Any) -> Tensor:
    """Compute ``F.conv2d`` in the memory format channels last, for one client or a stack. Tensor cores prefer it."""
    if input.dim() == 4 and _is_shared(input):
        input = input.contiguous(memory_format=torch.channels_last)
    elif input.dim() == 4 and _is_per_client(input):
        x, clients = _fold(input)
        x = x.contiguous(memory_format=torch.channels_last)
        input = wrap_batched(x.unflatten(1, (clients, -1)), 1, OUTERMOST)
    return F.conv2d(input, *rest, **named)


def _list_folding_functions() -> Functions:
    found: dict[Any, Callable[..., Any]] = {
        torch.group_norm: _group_norm,
        torch.embedding: _look_up_rows,
        F.interpolate: functools.partial(_by_channel, F.interpolate, 0),
        F.pad: _pad,
        torch.cat: _concatenate,
        torch.concat: _concatenate,
        Tensor.add_: _add_in_place,
        vars(Tensor.__base__)["requires_grad"].__get__: _requires_grad,
    }
    for name in ("max", "min"):
        extreme = functools.partial(_extreme, getattr(torch, f"a{name}"))
        found |= {getattr(torch, name): extreme, getattr(Tensor, name): extreme}
    for norm in (F.batch_norm, F.instance_norm, torch.batch_norm, torch.instance_norm):
        found[norm] = functools.partial(_normalise, norm)
    with_option = (
        "relu",
        "relu6",
        "leaky_relu",
        "hardtanh",
        "elu",
        "selu",
        "celu",
        "silu",
        "mish",
        "hardswish",
        "hardsigmoid",
    )
    for activation in (*(getattr(F, name) for name in with_option), torch.relu_, Tensor.relu_, Tensor.tanh_):
        found[activation] = functools.partial(_activate, activation)
    for axes in (1, 2, 3):
        for convolution in (getattr(F, f"{name}{axes}d") for name in ("conv", "conv_transpose")):
            found[convolution] = functools.partial(_convolve, convolution)
        names = ("max_pool", "avg_pool", "adaptive_max_pool", "adaptive_avg_pool")
        for pool in (getattr(torch, f"max_pool{axes}d"), *(getattr(F, f"{name}{axes}d") for name in names)):
            found[pool] = functools.partial(_by_channel, pool, axes)
    return found


FOLDING = _list_folding_functions()


def with_folding(functions: Functions) -> Functions:
    """Return these replacements, preceded by those that fold clients into channels."""

    def fold_or(folding: Callable[..., Any], otherwise: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **named: Any) -> Any:
            out = folding(*args, **named)
            return otherwise(*args, **named) if out is None else out

        return call

    return {**functions, **{f: fold_or(folding, functions.get(f, f)) for f, folding in FOLDING.items()}}
