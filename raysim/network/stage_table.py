"""The table of torch's functions that the form ``fused`` trains.

An entry takes a ``Call`` in place of the function's input, and the other arguments by torch's names. It returns the
stage that computes the same, or None if the numbers stay as they are. It raises ``NotImplementedError`` for arguments
that no stage has, with the words that follow the function's name in a message.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim.network.stages import (
    NONE,
    Activation,
    Convolution,
    Dropout,
    Embedding,
    Linear,
    Normalisation,
    Pooling,
    Shift,
    Softmax,
    Stage,
    pixels_of,
)

TOKENS = 1 << 24
"""Number of tokens that float32 represents exactly; the loops read inputs as float32."""


@dataclass(frozen=True)
class Call:
    """A call of one of torch's functions.

    Args:
        shape: of an example in its input.
        after: of an example in its output.
        tokens: whether the input holds integers.
        again: calls the function on another input.
        column: returns where a parameter begins in a row, ``NONE`` for None; it must have the given shape.
        draw: returns the purposes of the network's next random numbers.
    """

    shape: tuple[int, ...]
    after: tuple[int, ...]
    tokens: bool
    again: Callable[[Tensor], Tensor]
    column: Callable[[Any, Sequence[int]], int]
    draw: Callable[[], tuple[tuple[int | str, ...], ...]]


def _require(fits: object, otherwise: str) -> None:
    if not fits:
        raise NotImplementedError(otherwise)


def _each(value: Any, axes: int) -> list[int]:
    """Return a number for each axis. torch takes one number for all, alone or in a sequence."""
    return np.broadcast_to(np.ravel(value), axes).tolist()


def _size(call: Call, axes: int) -> tuple[int, ...]:
    """Return the size of the images; torch would take inputs with an axis fewer for a single image."""
    _require(len(call.shape) == axes + 1, "without an axis of channels")
    return call.shape[1:]


def _linear(call: Call, weight: Any, bias: Any = None) -> Stage:
    _require(len(call.shape) == len(call.after) == 1, "on examples that are not vectors")
    (I,), (O,) = call.shape, call.after
    return Linear(I, O, call.column(weight, (O, I)), call.column(bias, (O,)))


def _convolution(
    call: Call, weight: Any, bias: Any = None, stride: Any = 1, padding: Any = 0, dilation: Any = 1, groups: int = 1
) -> Stage:  # fmt: skip
    _require(groups == 1, "in groups")
    O, C, *kernel = weight.shape
    n = len(kernel)
    size, dilation = _size(call, n), _each(dilation, n)
    if isinstance(padding, str):
        added = [d * (k - 1) * (padding == "same") for k, d in zip(kernel, dilation, strict=True)]
    else:
        added = [2 * p for p in _each(padding, n)]
    padded = np.add(size, added).tolist()
    grid = lambda numbers, steps, firsts=(0,) * n: pixels_of(
        [a + s * np.arange(m)[:, None] for m, s, a in zip(numbers, steps, firsts, strict=True)], padded
    )[:, 0]
    inside_N, window_Q = grid(size, [1] * n, [a // 2 for a in added]), grid(call.after[1:], _each(stride, n))
    columns = call.column(weight, weight.shape), call.column(bias, (O,))
    kernel_RK = grid(kernel, dilation).reshape(-1, kernel[-1])
    return Convolution(C, O, math.prod(padded), inside_N, window_Q, kernel_RK, call.after[-1], *columns)


def _pooling(call: Call, axes: list[np.ndarray], mean: bool) -> Stage:
    size = call.shape[1:]
    window_QK = pixels_of(axes, size)
    number_Q = (window_QK != NONE).sum(1)
    _require(number_Q.all(), "with an empty window")
    # What a sum is divided by depends on padding and several options, so torch is asked.
    share_Q = call.again(torch.ones(1, 1, *size)).numpy().reshape(-1) / number_Q if mean else None
    return Pooling(call.shape[0], math.prod(size), window_QK, share_Q)


def _windows(
    call: Call, n: int, kernel: Any, stride: Any, padding: Any, dilation: Any = 1
) -> list[np.ndarray]:
    _size(call, n)
    numbers = (_each(value, n) for value in (kernel, stride or kernel, padding, dilation))
    return [
        s * np.arange(places)[:, None] - p + d * np.arange(k)
        for places, k, s, p, d in zip(call.after[1:], *numbers, strict=True)
    ]


def _max_pool(
    n: int, call: Call, kernel_size: Any, stride: Any = None, padding: Any = 0, dilation: Any = 1, *_: Any, **__: Any
) -> Stage:  # fmt: skip
    return _pooling(call, _windows(call, n, kernel_size, stride, padding, dilation), mean=False)


def _avg_pool(
    n: int, call: Call, kernel_size: Any, stride: Any = None, padding: Any = 0, *_: Any, **__: Any
) -> Stage:
    return _pooling(call, _windows(call, n, kernel_size, stride, padding), mean=True)


def _adaptive_pool(n: int, mean: bool, call: Call, *_: Any, **__: Any) -> Stage:
    axes = []
    for length, places in zip(_size(call, n), call.after[1:], strict=True):
        place_q1 = np.arange(places)[:, None]
        begin_q1, end_q1 = place_q1 * length // places, -(-(place_q1 + 1) * length // places)
        at_qk = begin_q1 + np.arange((end_q1 - begin_q1).max())
        axes.append(np.where(at_qk < end_q1, at_qk, NONE))
    return _pooling(call, axes, mean)


def _mean(call: Call, dim: Any = (), keepdim: bool = False) -> Stage:
    axes = len(call.shape) + 1
    _require(
        axes > 2 and sorted(np.ravel(dim) % axes) == list(range(2, axes)), "over other axes than the pixels"
    )
    return _pooling(call, [np.arange(length)[None] for length in call.shape[1:]], mean=True)


def _group_norm(
    call: Call, num_groups: int, weight: Any = None, bias: Any = None, eps: float = 1e-5
) -> Stage:
    C = call.shape[0]
    return Normalisation(C, num_groups, eps, call.column(weight, (C,)), call.column(bias, (C,)))


def _layer_norm(
    call: Call, normalized_shape: Any, weight: Any = None, bias: Any = None, eps: float = 1e-5, *_: Any
) -> Stage:
    _require(tuple(np.ravel(normalized_shape)) == call.shape, "over a part of an example")
    columns = call.column(weight, call.shape), call.column(bias, call.shape)
    return Normalisation(math.prod(call.shape), 1, eps, *columns)


def _dropout(call: Call, p: float = 0.5, training: bool = True, inplace: bool = False) -> Stage | None:
    return Dropout(p, 0, call.draw()) if training and p else None


def _channel_dropout(
    n: int, call: Call, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Stage | None:
    if not training or not p:
        return None
    _size(call, n)
    return Dropout(p, call.shape[0], call.draw())


def _softmax(log: bool, call: Call, dim: int | None = None, *_: Any, **__: Any) -> Stage:
    _require(len(call.shape) == 1 and dim in (None, 1, -1), "over other numbers than all of an example")
    return Softmax(log)


def _embedding(
    call: Call, weight: Any, padding_idx: int | None = None, max_norm: float | None = None, **other: Any
) -> Stage:
    _require(max_norm is None and not other.get("scale_grad_by_freq"), "with max_norm or scale_grad_by_freq")
    number, width = weight.shape
    _require(number <= TOKENS, f"with more than {TOKENS:,} tokens")
    padding = NONE if padding_idx is None else padding_idx % number
    return Embedding(number, width, call.column(weight, (number, width)), padding)


def _number(other: Any) -> float:
    _require(isinstance(other, (int, float)), "on two tensors")
    return other


def _add(call: Call, other: Any) -> Stage:
    if not call.tokens:
        return _affine(1, _number(other))
    offset = np.asarray(other)
    _require(offset.ndim <= len(call.shape) or len(offset) == 1, "on two tensors")
    _require(call.after == call.shape, "on two tensors")
    return Shift(np.broadcast_to(offset, (1, *call.shape)).reshape(-1))


def _affine(factor: float, term: float = 0) -> Stage:
    return Activation("affine", factor, term, rising=factor >= 0)


def _same(call: Call, *_: Any, **__: Any) -> None:
    _require(math.prod(call.after) == math.prod(call.shape), "to other numbers")


RESHAPING = ("flatten", "unflatten", "view", "reshape", "squeeze", "unsqueeze", "contiguous", "float")
OF_TOKENS = (*RESHAPING, "add", "embedding")
"""The functions that may take integers."""
STAGES: dict[str, Callable[..., Stage | None]] = {
    "linear": _linear,
    "conv1d": _convolution,
    "conv2d": _convolution,
    "embedding": _embedding,
    "max_pool1d": partial(_max_pool, 1),
    "max_pool2d": partial(_max_pool, 2),
    "avg_pool1d": partial(_avg_pool, 1),
    "avg_pool2d": partial(_avg_pool, 2),
    "adaptive_max_pool1d": partial(_adaptive_pool, 1, False),
    "adaptive_max_pool2d": partial(_adaptive_pool, 2, False),
    "adaptive_avg_pool1d": partial(_adaptive_pool, 1, True),
    "adaptive_avg_pool2d": partial(_adaptive_pool, 2, True),
    "mean": _mean,
    "group_norm": _group_norm,
    "layer_norm": _layer_norm,
    "dropout": _dropout,
    "dropout1d": partial(_channel_dropout, 1),
    "dropout2d": partial(_channel_dropout, 2),
    "softmax": partial(_softmax, False),
    "log_softmax": partial(_softmax, True),
    "relu": lambda _, inplace=False: Activation("relu"),
    "tanh": lambda _: Activation("tanh"),
    "sigmoid": lambda _: Activation("sigmoid"),
    "leaky_relu": lambda _, negative_slope=0.01, inplace=False: Activation(
        "leaky_relu", negative_slope, rising=negative_slope >= 0
    ),
    "elu": lambda _, alpha=1.0, inplace=False: Activation("elu", alpha, 1.0, rising=alpha >= 0),
    "selu": lambda _, inplace=False: Activation("elu", 1.6732632423543772, 1.0507009873554805),
    "hardtanh": lambda _, min_val=-1.0, max_val=1.0, inplace=False: Activation("clamp", min_val, max_val),
    "relu6": lambda _, inplace=False: Activation("clamp", 0.0, 6.0),
    "gelu": lambda _, approximate="none": Activation(
        "gelu" if approximate == "none" else "gelu_tanh", rising=False
    ),
    "silu": lambda _, inplace=False: Activation("silu", rising=False),
    "add": _add,
    "sub": lambda _, other: _affine(1, -_number(other)),
    "mul": lambda _, other: _affine(_number(other)),
    "div": lambda _, other: _affine(1 / _number(other)),
    **dict.fromkeys(RESHAPING, _same),
}
"""The name of one of torch's functions, without the _ of those that work in place -> its entry."""
