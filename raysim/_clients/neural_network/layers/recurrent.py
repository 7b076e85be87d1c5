"""Recurrent layers on a GPU, and vectorised over clients with ``vmap``.

cuDNN and oneDNN compute a recurrent layer in one call, with one set of weights, so ``vmap`` cannot batch it. In a
stack, every time step is one batched matrix product over all clients; the products with the inputs, and those for the
gradients of the weights, are taken for all steps at once.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._core.machine.torch_internals import set_mkldnn

Scanned = tuple[Tensor, Tensor, Tensor]
"""The result of a recurrence, for G clients and K gates:

- the states h, [G, T + 1, B, H], with the initial one first;
- the gates after their activation, [G, T, B, K H]; empty for a plain RNN;
- c, [G, T + 1, B, H], of an LSTM; of a GRU, what its last state adds to the new gate, [G, T, B, H]; otherwise empty.
"""
GATED = ("lstm", "gru")


# ---- torch's functions ---------------------------------------------------------------------------------------------


def is_packed_sequence_call(rest: Sequence[Any]) -> bool:
    """Return whether ``torch.lstm`` or a relative was called with a packed sequence.

    Args:
        rest: all arguments but the first.
    """
    return isinstance(rest[0], Tensor) and not isinstance(rest[1], list)  # batch sizes come first


def wrap_rnn_for_cudnn(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return ``torch.lstm`` or a relative for a single client on a GPU.

    cuDNN refuses a gradient in evaluation mode; in training mode without dropout it computes the same.
    """

    def run(x: Tensor, *rest: Any) -> Any:
        at = -3 if is_packed_sequence_call(rest) else -4
        if torch.is_grad_enabled() and not rest[at + 1]:
            rest = (*rest[:at], 0.0, True, *rest[at + 2 :])
        with warnings.catch_warnings():
            # The weights are parts of a client's row, so cuDNN has to copy them into its own layout in each call.
            warnings.filterwarnings("ignore", "RNN module weights are not part of single contiguous")
            return function(x, *rest)

    return run


ON_GPUS = {f: wrap_rnn_for_cudnn(f) for f in (torch.lstm, torch.gru, torch.rnn_tanh, torch.rnn_relu)}


def disable_flatten_parameters(module: nn.Module) -> None:
    """Keep recurrent layers from moving their weights into a buffer of cuDNN's, which they do on a GPU.

    A stack's weights have no address, and a single client's must stay in its row.
    """
    for layer in module.modules():
        if isinstance(layer, nn.RNNBase):
            layer.flatten_parameters = _no_op


def _no_op() -> None:
    pass


def _lstm_in_bfloat16(*args: Any) -> Any:
    """Compute ``torch.lstm`` in bfloat16, also on CPUs for which oneDNN has no such kernel."""
    try:
        return torch.lstm(*args)
    except RuntimeError as error:
        if "primitive" not in str(error):
            raise
    set_mkldnn(False)
    try:
        return torch.lstm(*args)
    finally:
        set_mkldnn(True)


IN_HALF_ON_CPUS = {torch.lstm: _lstm_in_bfloat16}


def recurrent(kind: str) -> Callable[..., tuple[Tensor, ...]]:
    """Return ``torch.lstm`` or a relative for a stack."""

    def run(x: Tensor, *rest: Any) -> tuple[Tensor, ...]:
        if is_packed_sequence_call(rest):
            raise RuntimeError("packed sequences have no batching rule")
        hx, weights, biased, layers, dropout, train, both, batch_first = rest
        begin_h, begin_c = hx if kind == "lstm" else (hx, hx)
        x_TB = x.transpose(0, 1) if batch_first else x
        directions = 2 if both else 1
        per, ends = len(weights) // (layers * directions), []
        for layer in range(layers):
            if layer and train and dropout:
                x_TB = F.dropout(x_TB, dropout)
            results = []
            for at in range(layer * directions, (layer + 1) * directions):
                own, back = weights[at * per : (at + 1) * per], at > layer * directions
                results.append(_run_one_direction(kind, x_TB, begin_h[at], begin_c[at], own, biased, back))
            x_TB = torch.cat([out for out, _ in results], -1) if both else results[0][0]
            ends += [end for _, end in results]
        out = x_TB.transpose(0, 1) if batch_first else x_TB
        return out, *(torch.stack(parts) for parts in zip(*ends, strict=True))

    return run


def vmappable_rnn_cell(kind: str) -> Callable[..., Any]:
    """Return ``torch.lstm_cell`` or a relative for a stack."""

    def run(
        x: Tensor, hx: Any, w_ih: Tensor, w_hh: Tensor, b_ih: Tensor | None = None, b_hh: Tensor | None = None
    ) -> Any:
        from_x, from_h = F.linear(x, w_ih, b_ih), F.linear(hx[0] if kind == "lstm" else hx, w_hh, b_hh)
        if kind == "lstm":
            i, f, g, o = (from_h + from_x).chunk(4, 1)
            c = f.sigmoid() * hx[1] + i.sigmoid() * g.tanh()
            return o.sigmoid() * c.tanh(), c
        if kind != "gru":
            return (from_h + from_x).tanh() if kind == "rnn_tanh" else (from_h + from_x).relu()
        (x_r, x_z, x_n), (h_r, h_z, h_n) = from_x.unsafe_chunk(3, 1), from_h.unsafe_chunk(3, 1)
        r, z = h_r.add_(x_r).sigmoid_(), h_z.add_(x_z).sigmoid_()
        n = x_n.add(h_n.mul_(r)).tanh_()
        return (hx - n).mul_(z).add_(n)

    return run


def _run_one_direction(
    kind: str,
    x_TB: Tensor,
    h_B: Tensor,
    c_B: Tensor,
    weights: Sequence[Tensor],
    biased: bool,
    back: bool,
) -> tuple[Tensor, tuple[Tensor, ...]]:
    """Return a layer's outputs [T, B, H] in one direction, and its last states."""
    w_ih, w_hh, *others = weights
    w_hr = others.pop() if len(others) % 2 else None
    b_hh = others[1] if biased and kind == "gru" else None  # scaled by the reset gate
    b_ih = None if not biased else others[0] if kind == "gru" else others[0] + others[1]
    part_TB = F.linear(x_TB.flip(0) if back else x_TB, w_ih, b_ih)
    if w_hr is not None:  # h = w_hr m, so m takes the place of h in the recurrence
        part_TB = torch.cat([part_TB[:1] + F.linear(h_B, w_hh), part_TB[1:]])
        w_hh, h_B = w_hh @ w_hr, torch.zeros_like(c_B)
    one = lambda t: None if t is None else t.unsqueeze(0)
    h, _, c = _Scan.apply(kind, one(part_TB), one(w_hh), one(b_hh), one(h_B), one(c_B))
    out_TB = h[0, 1:]
    if w_hr is not None:
        out_TB = F.linear(out_TB, w_hr)
    ends = (out_TB[-1], c[0, -1]) if kind == "lstm" else (out_TB[-1],)
    return (out_TB.flip(0) if back else out_TB), ends


# ---- the recurrence ------------------------------------------------------------------------------------------------


def _forward(
    kind: str, part: Tensor, weight: Tensor, bias: Tensor | None, begin_h: Tensor, begin_c: Tensor
) -> Scanned:
    """Run a layer over all time steps.

    Args:
        kind: "lstm", "gru", "rnn_tanh" or "rnn_relu".
        part: the inputs' share of the gates, [G, T, B, K H] with G clients and K gates.
        weight: weights from the last state to the gates, [G, K H, H].
        bias: bias of that product, [G, K H]; only for a GRU.
        begin_h: initial states, [G, B, H].
        begin_c: initial cell states of an LSTM, [G, B, H].
    """
    G, T, B, width = part.shape
    H, across = weight.shape[-1], weight.mT
    h, gates = part.new_empty(G, T + 1, B, H), part.new_empty(G, T, B, width if kind in GATED else 0)
    h[:, 0] = begin_h
    if kind == "lstm":
        c = part.new_empty(G, T + 1, B, H, dtype=_accumulation_dtype(part))
        c[:, 0] = begin_c
    else:
        c = part.new_empty(G, T if kind == "gru" else 0, B, H)
    for t in range(T):
        now, last, new = gates[:, t], h[:, t], h[:, t + 1]
        if kind == "lstm":
            torch.baddbmm(part[:, t], last, across, out=now)
            i, f, g, o = now.chunk(4, -1)
            for gate in (now[..., : 2 * H], o):
                gate.sigmoid_()
            g.tanh_()
            torch.mul(c[:, t], f, out=c[:, t + 1]).addcmul_(i, g)
            torch.mul(o, c[:, t + 1].tanh(), out=new)
        elif kind == "gru":
            from_h = torch.bmm(last, across) if bias is None else torch.baddbmm(bias[:, None], last, across)
            torch.add(part[:, t, :, : 2 * H], from_h[..., : 2 * H], out=now[..., : 2 * H]).sigmoid_()
            r, z, n = now.chunk(3, -1)
            c[:, t] = from_h[..., 2 * H :]
            torch.addcmul(part[:, t, :, 2 * H :], r, c[:, t], out=n).tanh_()
            torch.lerp(n, last, z, out=new)
        else:
            torch.baddbmm(part[:, t], last, across, out=new)
            _ = new.tanh_() if kind == "rnn_tanh" else new.relu_()
    return h, gates, c


def _backward(
    kind: str,
    grad_h: Tensor,
    grad_c: Tensor | None,
    weight: Tensor,
    h: Tensor,
    gates: Tensor,
    c: Tensor,
) -> tuple[Tensor, ...]:
    """Return the gradients w.r.t. ``part``, ``weight``, ``bias``, ``begin_h`` and ``begin_c`` of ``_forward``.

    A step's gradients are linear in those of the next one, so their factors are computed for all steps at once.
    """
    T, H, before, after = h.shape[1] - 1, h.shape[-1], h[:, :-1], h[:, 1:]
    slope = lambda s: s * (1 - s)  # of a sigmoid
    by_h, by_c = grad_h[:, T], grad_h.new_zeros(grad_h[:, T].shape, dtype=c.dtype)
    if kind == "lstm":
        i, f, g, o = gates.chunk(4, -1)
        tanh = c[:, 1:].tanh()
        to_c = o * (1 - tanh.square())
        by_part = torch.cat([g * slope(i), c[:, :-1] * slope(f), i * (1 - g.square()), tanh * slope(o)], -1)
        by_part = by_part.to(h.dtype)
        for t in reversed(range(T)):
            by_c = torch.addcmul(by_c if grad_c is None else by_c + grad_c[:, t + 1], by_h, to_c[:, t])
            now = by_part[:, t].unflatten(-1, (4, H))
            now[..., :3, :].mul_(by_c.unsqueeze(-2))
            now[..., 3, :].mul_(by_h)
            by_h, by_c = torch.baddbmm(grad_h[:, t], by_part[:, t], weight), by_c * f[:, t]
        by_c = by_c if grad_c is None else by_c + grad_c[:, 0]
        by_from_h = by_part
    elif kind == "gru":
        r, z, n = gates.chunk(3, -1)
        to_n = (1 - z) * (1 - n.square())
        by_from_h = torch.cat([to_n * c * slope(r), (before - n) * slope(z), to_n * r], -1)
        for t in reversed(range(T)):
            by_from_h[:, t].unflatten(-1, (3, H)).mul_(by_h.unsqueeze(-2))
            to_n[:, t].mul_(by_h)
            by_h = torch.baddbmm(torch.addcmul(grad_h[:, t], by_h, z[:, t]), by_from_h[:, t], weight)
        by_part = torch.cat([by_from_h[..., : 2 * H], to_n], -1)
    else:
        by_part = 1 - after.square() if kind == "rnn_tanh" else (after > 0).to(h.dtype)
        for t in reversed(range(T)):
            by_part[:, t].mul_(by_h)
            by_h = torch.baddbmm(grad_h[:, t], by_part[:, t], weight)
        by_from_h = by_part
    by_weight = by_from_h.flatten(1, 2).mT @ before.flatten(1, 2)
    return by_part, by_weight, by_from_h.sum((1, 2)), by_h, by_c


def _accumulation_dtype(t: Tensor) -> torch.dtype:
    """Return the precision of sums over time: at least float32."""
    return torch.promote_types(t.dtype, torch.float32)


class _ScanGradient(torch.autograd.Function):
    """The backward pass; it has no gradient itself."""

    forward = staticmethod(_backward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: tuple[Tensor, ...]) -> None:
        """Save nothing."""

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once."""
        join = functools.partial(_merge_vmap_axis, number=info.batch_size, at=0)
        gradients = _ScanGradient.apply(*(join(t, axis) for t, axis in zip(inputs, in_dims, strict=True)))
        return tuple(t.unflatten(0, (info.batch_size, -1)) for t in gradients), (0,) * len(gradients)


class _Scan(torch.autograd.Function):
    """The forward pass, with ``_ScanGradient`` as its backward pass."""

    forward = staticmethod(_forward)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Scanned) -> None:
        """Save tensors for the backward pass."""
        ctx.kind, _, weight, bias, *_ = inputs
        ctx.biased = bias is not None
        ctx.set_materialize_grads(False)
        ctx.mark_non_differentiable(*(output[1:] if ctx.kind != "lstm" else output[1:2]))
        ctx.save_for_backward(weight, *output)

    @staticmethod
    def backward(ctx: Any, *grads: Tensor | None) -> tuple[Tensor | None, ...]:
        """Return the gradients with respect to the inputs."""
        weight, h, gates, c = ctx.saved_tensors
        grad_h = torch.zeros_like(h) if grads[0] is None else grads[0]
        grad_c = grads[2] if ctx.kind == "lstm" else None
        gradients = _ScanGradient.apply(ctx.kind, grad_h, grad_c, weight, h, gates, c)
        used = (True, True, ctx.biased, True, ctx.kind == "lstm")
        return None, *(grad if use else None for grad, use in zip(gradients, used, strict=True))

    @staticmethod
    def vmap(info: Any, in_dims: tuple[int | None, ...], *inputs: Any) -> Any:
        """Compute all clients at once: as more clients, or as more examples if they share their weights."""
        shared = in_dims[2] is None and in_dims[3] is None
        places = (0, 2, None, None, 1, 1) if shared else (0,) * 6
        joined = (
            t if at is None else _merge_vmap_axis(t, axis, info.batch_size, at)
            for t, axis, at in zip(inputs, in_dims, places, strict=True)
        )
        axis = 2 if shared else 0
        return tuple(t.unflatten(axis, (info.batch_size, -1)) for t in _Scan.apply(*joined)), (axis,) * 3


def _merge_vmap_axis(value: Any, axis: int | None, number: int, at: int) -> Any:
    """Join the axis of ``vmap`` with axis ``at`` of a tensor, which is repeated if it has none."""
    if not isinstance(value, Tensor):
        return value
    if axis is None:
        return value.unsqueeze(at).expand(*value.shape[:at], number, *value.shape[at:]).flatten(at, at + 1)
    return value.movedim(axis, at).flatten(at, at + 1)
