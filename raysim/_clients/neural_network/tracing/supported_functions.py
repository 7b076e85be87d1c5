"""The table of torch's functions that the backend ``fused`` trains.

An entry takes a ``TracedCall`` in place of the function's input, and the other arguments by torch's names. It returns
the stage that computes the same, several that do so one after the other, or None if the numbers stay as they are. It
raises ``NotImplementedError`` for arguments that no stage has, with the words that follow the function's name in a
message.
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

from raysim._clients.neural_network.tracing.layer_descriptions import (
    NONE,
    Activation,
    BinaryOpStage,
    Concatenation,
    Convolution,
    Dropout,
    Embedding,
    Gather,
    LinearStage,
    Normalisation,
    Pooling,
    Softmax,
    Stage,
    TokenShift,
    window_pixel_indices,
)

TOKENS = 1 << 24
"""Number of tokens that float32 represents exactly; the loops read inputs as float32."""


@dataclass(frozen=True)
class TracedCall:
    """A call of one of torch's functions.

    Args:
        examples: in its input.
        shape: of an example in its input.
        after: of an example in its output.
        tokens: whether the input holds integers.
        again: calls the function on another input.
        column: returns where a parameter begins in a row, ``NONE`` for None; it must have the given shape.
        draw: returns the purposes of the network's next random numbers.
        is_result: returns whether an argument is the result of a stage. All such become inputs of the first stage.
        constant: ``constant(function, *tensors)`` computes a constant from others.
        swapped: the input was the second of two operands.
    """

    examples: int
    shape: tuple[int, ...]
    after: tuple[int, ...]
    tokens: bool
    again: Callable[[Tensor], Tensor]
    column: Callable[[Any, Sequence[int]], int]
    draw: Callable[[], tuple[tuple[int | str, ...], ...]]
    is_result: Callable[[Any], bool]
    constant: Callable[..., Tensor]
    swapped: bool = False


def _require_supported(fits: object, otherwise: str) -> None:
    if not fits:
        raise NotImplementedError(otherwise)


def _expand_per_axis(value: Any, axes: int) -> list[int]:
    """Return a number for each axis. torch takes one number for all, alone or in a sequence."""
    return np.broadcast_to(np.ravel(value), axes).tolist()


def _size(call: TracedCall, axes: int) -> tuple[int, ...]:
    """Return the size of the images; torch would take inputs with an axis fewer for a single image."""
    _require_supported(len(call.shape) == axes + 1, "without an axis of channels")
    return call.shape[1:]


def _linear_stage(call: TracedCall, weight: Any, bias: Any = None) -> Stage:
    _require_supported(len(call.shape) == len(call.after) == 1, "on examples that are not vectors")
    (I,), (O,) = call.shape, call.after
    return LinearStage(I, O, call.column(weight, (O, I)), call.column(bias, (O,)))


def _convolution_stage(
    call: TracedCall, weight: Any, bias: Any = None, stride: Any = 1, padding: Any = 0,
    dilation: Any = 1, groups: int = 1
) -> Stage:  # fmt: skip
    O, _, *kernel = weight.shape
    C = call.shape[0]
    n = len(kernel)
    size, dilation = _size(call, n), _expand_per_axis(dilation, n)
    if isinstance(padding, str):
        added = [d * (k - 1) * (padding == "same") for k, d in zip(kernel, dilation, strict=True)]
    else:
        added = [2 * p for p in _expand_per_axis(padding, n)]
    padded = np.add(size, added).tolist()
    grid = lambda numbers, steps, firsts=(0,) * n: window_pixel_indices(
        [a + s * np.arange(m)[:, None] for m, s, a in zip(numbers, steps, firsts, strict=True)], padded
    )[:, 0]
    inside_N, window_Q = (
        grid(size, [1] * n, [a // 2 for a in added]),
        grid(call.after[1:], _expand_per_axis(stride, n)),
    )
    columns = call.column(weight, weight.shape), call.column(bias, (O,))
    kernel_RK = grid(kernel, dilation).reshape(-1, kernel[-1])
    return Convolution(
        C, O, math.prod(padded), inside_N, window_Q, kernel_RK, call.after[-1], *columns, groups
    )


def _pooling_stage(call: TracedCall, axes: list[np.ndarray], mean: bool) -> Stage:
    size = call.shape[1:]
    window_QK = window_pixel_indices(axes, size)
    number_Q = (window_QK != NONE).sum(1)
    _require_supported(number_Q.all(), "with an empty window")
    # What a sum is divided by depends on padding and several options, so torch is asked.
    share_Q = call.again(torch.ones(1, 1, *size)).numpy().reshape(-1) / number_Q if mean else None
    return Pooling(call.shape[0], math.prod(size), window_QK, share_Q)


def _window_indices(
    call: TracedCall, n: int, kernel: Any, stride: Any, padding: Any, dilation: Any = 1
) -> list[np.ndarray]:
    _size(call, n)
    numbers = (_expand_per_axis(value, n) for value in (kernel, stride or kernel, padding, dilation))
    return [
        s * np.arange(places)[:, None] - p + d * np.arange(k)
        for places, k, s, p, d in zip(call.after[1:], *numbers, strict=True)
    ]


def _max_pool_stage(
    n: int, call: TracedCall, kernel_size: Any, stride: Any = None, padding: Any = 0,
    dilation: Any = 1, *_: Any, **__: Any
) -> Stage:  # fmt: skip
    return _pooling_stage(call, _window_indices(call, n, kernel_size, stride, padding, dilation), mean=False)


def _avg_pool_stage(
    n: int, call: TracedCall, kernel_size: Any, stride: Any = None, padding: Any = 0, *_: Any, **__: Any
) -> Stage:
    return _pooling_stage(call, _window_indices(call, n, kernel_size, stride, padding), mean=True)


def _adaptive_pool_stage(n: int, mean: bool, call: TracedCall, *_: Any, **__: Any) -> Stage:
    axes = []
    for length, places in zip(_size(call, n), call.after[1:], strict=True):
        place_q1 = np.arange(places)[:, None]
        begin_q1, end_q1 = place_q1 * length // places, -(-(place_q1 + 1) * length // places)
        at_qk = begin_q1 + np.arange((end_q1 - begin_q1).max())
        axes.append(np.where(at_qk < end_q1, at_qk, NONE))
    return _pooling_stage(call, axes, mean)


def _reduction_stages(mean: bool, call: TracedCall, dim: Any = (), keepdim: bool = False) -> list[Stage]:
    """Return the stages of a mean or sum along some axes: a pooling, after these axes are moved last."""
    axes = sorted(np.ravel(dim) % (len(call.shape) + 1) - 1)
    _require_supported(axes and axes[0] >= 0, "across examples")
    index = np.moveaxis(_flat_index_grid(call.shape), axes, range(-len(axes), 0)).reshape(-1)
    channels = math.prod(call.after)
    pixels = len(index) // channels
    share_Q = np.array([1 / pixels if mean else 1.0])
    pooling = Pooling(channels, pixels, np.arange(pixels)[None], share_Q)
    return [pooling] if (np.diff(index) == 1).all() else [Gather(index, channels), pooling]


def _group_norm_stage(
    call: TracedCall, num_groups: int, weight: Any = None, bias: Any = None, eps: float = 1e-5
) -> Stage:
    C = call.shape[0]
    return Normalisation(C, num_groups, eps, call.column(weight, (C,)), call.column(bias, (C,)))


def _layer_norm_stage(
    call: TracedCall, normalized_shape: Any, weight: Any = None, bias: Any = None, eps: float = 1e-5, *_: Any
) -> Stage:
    _require_supported(tuple(np.ravel(normalized_shape)) == call.shape, "over a part of an example")
    columns = call.column(weight, call.shape), call.column(bias, call.shape)
    return Normalisation(math.prod(call.shape), 1, eps, *columns)


def _dropout_stage(
    call: TracedCall, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Stage | None:
    return Dropout(p, 0, call.draw()) if training and p else None


def _channel_dropout_stage(
    n: int, call: TracedCall, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Stage | None:
    if not training or not p:
        return None
    _size(call, n)
    return Dropout(p, call.shape[0], call.draw())


def _softmax_stage(log: bool, call: TracedCall, dim: int | None = None, *_: Any, **__: Any) -> Stage:
    _require_supported(
        len(call.shape) == 1 and dim in (None, 1, -1), "over other numbers than all of an example"
    )
    return Softmax(log)


def _embedding_stage(
    call: TracedCall, weight: Any, padding_idx: int | None = None, max_norm: float | None = None, **other: Any
) -> Stage:
    _require_supported(
        max_norm is None and not other.get("scale_grad_by_freq"), "with max_norm or scale_grad_by_freq"
    )
    number, width = weight.shape
    _require_supported(number <= TOKENS, f"with more than {TOKENS:,} tokens")
    padding = NONE if padding_idx is None else padding_idx % number
    return Embedding(number, width, call.column(weight, (number, width)), padding)


def _flat_index_grid(shape: Sequence[int]) -> np.ndarray:
    return np.arange(math.prod(shape)).reshape(shape)


def _binary_stage(name: str, call: TracedCall, other: Any, a: float = 1.0, b: float = 1.0) -> Stage:
    """Return the stage that combines the input with a broadcast result, parameter or constant."""
    _require_supported(call.after == call.shape, "on two tensors that are both broadcast")
    shape = (1,) * (len(call.shape) + 1 - other.dim()) + tuple(other.shape)
    index = np.broadcast_to(_flat_index_grid(shape[1:]), call.shape).reshape(-1)
    if call.is_result(other):
        _require_supported(
            other.dim() == len(shape) and other.is_floating_point(), "across examples, or on tokens"
        )
        return BinaryOpStage(name, index, NONE, a, b)
    _require_supported(shape[0] == 1, "across examples")
    return BinaryOpStage(name, index, call.column(other, other.shape), a, b)


def _per_channel_stage(name: str, call: TracedCall, other: Tensor) -> Stage:
    """Return a function of the input and of a number for each of its channels, or one for all."""
    index = np.arange(other.numel()).repeat(math.prod(call.shape) // other.numel())
    return BinaryOpStage(name, index, call.column(other, other.shape))


def _weighted_sum_stage(a: float, b: float, call: TracedCall, other: Any) -> Stage:
    if call.swapped:
        a, b = b, a
    return (
        _binary_stage("total", call, other, a, b)
        if isinstance(other, Tensor)
        else _affine_stage(a, b * other)
    )


def _add_stage(call: TracedCall, other: Any) -> Stage:
    if not call.tokens:
        return _weighted_sum_stage(1, 1, call, other)
    offset = np.asarray(other)
    _require_supported(offset.ndim <= len(call.shape) or len(offset) == 1, "on two tensors")
    _require_supported(call.after == call.shape and not call.is_result(other), "on two tensors")
    return TokenShift(np.broadcast_to(offset, (1, *call.shape)).reshape(-1))


def _mul_stage(call: TracedCall, other: Any) -> Stage:
    return _binary_stage("product", call, other) if isinstance(other, Tensor) else _affine_stage(other)


def _div_stage(call: TracedCall, other: Any) -> Stage:
    _require_supported(not call.swapped, "on a dividend that is broadcast")
    return _binary_stage("quotient", call, other) if isinstance(other, Tensor) else _affine_stage(1 / other)


def _frozen_batch_norm_stages(
    call: TracedCall, running_mean: Any, running_var: Any, weight: Any = None, bias: Any = None, training: bool = False,
    momentum: float = 0.1, eps: float = 1e-5,
) -> list[Stage]:  # fmt: skip
    """Batch normalisation that is held in evaluation mode, as in a frozen body."""
    _require_supported(not training, "without running statistics")
    scale = call.constant(lambda variance: (variance + eps).rsqrt(), running_var)
    steps = (
        ("total", call.constant(torch.neg, running_mean)),
        ("product", scale),
        ("product", weight),
        ("total", bias),
    )
    return [_per_channel_stage(name, call, other) for name, other in steps if other is not None]


def _cat_stage(call: TracedCall, tensors: Sequence[Tensor], dim: int = 0) -> Stage:
    fits = all(call.is_result(t) and t.is_floating_point() for t in tensors)
    _require_supported(fits and dim % (len(call.shape) + 1), "on constants or tokens, or across examples")
    ends = np.cumsum([t.shape[dim] for t in tensors])
    parts = np.split(_flat_index_grid(call.after), ends[:-1], dim - (dim > 0))
    return Concatenation(np.concatenate([part.reshape(-1) for part in parts]), call.after[0])


def _infer_gather_stage(call: TracedCall, *_: Any, **__: Any) -> Stage:
    """Find out what a function does with numbers that it only moves, by calling it on their positions."""
    size = math.prod(call.shape)
    _require_supported(math.prod(call.after), "for no numbers")
    numbers = torch.arange(1, call.examples * size + 1, dtype=torch.float64).view(-1, *call.shape)
    found_BN = call.again(numbers).reshape(call.examples, -1).long().numpy() - 1
    index = found_BN[0]
    alike = (found_BN == index + (index != NONE) * size * np.arange(call.examples)[:, None]).all()
    _require_supported(alike and index.max() < size, "across examples")
    return Gather(index, math.prod(call.after[:1]))


def _getitem_stage(call: TracedCall, key: Any) -> Stage:
    first, *others = key if isinstance(key, tuple) else (key,)
    _require_supported(
        not any(isinstance(part, Tensor) for part in (first, *others)), "with a tensor as index"
    )
    leaves_first = first is ... and sum(part is not None for part in others) <= len(call.shape)
    _require_supported(leaves_first or (isinstance(first, slice) and first == slice(None)), "across examples")
    return _infer_gather_stage(call)


def _split_stage(call: TracedCall, _: Any = None, dim: int = 0, **__: Any) -> Stage:
    _require_supported(dim % (len(call.shape) + 1), "across examples")
    return _infer_gather_stage(call)


def _pad_stage(call: TracedCall, pad: Any, mode: str = "constant", value: float | None = None) -> Stage:
    _require_supported(not value, "with another value than zero")
    return _infer_gather_stage(call)


def _interpolate_stage(
    call: TracedCall, size: Any = None, scale_factor: Any = None, mode: str = "nearest", **_: Any
) -> Stage:
    _require_supported(mode == "nearest", f"in the mode {mode}")
    return _infer_gather_stage(call)


def _affine_stage(factor: float, term: float = 0) -> Stage:
    return Activation("affine", factor, term, rising=factor >= 0)


def _require_same_numel(call: TracedCall, *_: Any, **__: Any) -> None:
    _require_supported(math.prod(call.after) == math.prod(call.shape), "to other numbers")


RESHAPING = ("flatten", "unflatten", "view", "reshape", "squeeze", "unsqueeze", "contiguous", "float")
OF_TOKENS = (*RESHAPING, "add", "embedding", "getitem")
"""The functions that may take integers."""
OF_TWO = ("add", "sub", "rsub", "mul", "div")
"""The functions of two operands, of which each may be a result."""
JOINING = ("cat", "concat")
"""The functions of a list of results."""
STAGES: dict[str, Callable[..., Stage | list[Stage] | None]] = {
    "linear": _linear_stage,
    "conv1d": _convolution_stage,
    "conv2d": _convolution_stage,
    "embedding": _embedding_stage,
    "max_pool1d": partial(_max_pool_stage, 1),
    "max_pool2d": partial(_max_pool_stage, 2),
    "avg_pool1d": partial(_avg_pool_stage, 1),
    "avg_pool2d": partial(_avg_pool_stage, 2),
    "adaptive_max_pool1d": partial(_adaptive_pool_stage, 1, False),
    "adaptive_max_pool2d": partial(_adaptive_pool_stage, 2, False),
    "adaptive_avg_pool1d": partial(_adaptive_pool_stage, 1, True),
    "adaptive_avg_pool2d": partial(_adaptive_pool_stage, 2, True),
    "mean": partial(_reduction_stages, True),
    "sum": partial(_reduction_stages, False),
    "batch_norm": _frozen_batch_norm_stages,
    "group_norm": _group_norm_stage,
    "layer_norm": _layer_norm_stage,
    "dropout": _dropout_stage,
    "dropout1d": partial(_channel_dropout_stage, 1),
    "dropout2d": partial(_channel_dropout_stage, 2),
    "softmax": partial(_softmax_stage, False),
    "log_softmax": partial(_softmax_stage, True),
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
    "hardswish": lambda _, inplace=False: Activation("hard_swish", rising=False),
    "hardsigmoid": lambda _, inplace=False: Activation("hard_sigmoid"),
    "add": _add_stage,
    "sub": partial(_weighted_sum_stage, 1, -1),
    "rsub": partial(_weighted_sum_stage, -1, 1),
    "neg": lambda _: _affine_stage(-1),
    "mul": _mul_stage,
    "div": _div_stage,
    "prelu": lambda call, weight: _per_channel_stage("prelu", call, weight),
    "getitem": _getitem_stage,
    "chunk": _split_stage,
    "split": _split_stage,
    "pad": _pad_stage,
    "interpolate": _interpolate_stage,
    "clone": _require_same_numel,
    "detach": _require_same_numel,  # the recording refuses it if it cuts a gradient off
    **dict.fromkeys(("transpose", "permute", "expand", "expand_as"), _infer_gather_stage),
    **dict.fromkeys(JOINING, _cat_stage),
    **dict.fromkeys(RESHAPING, _require_same_numel),
}
"""The name of one of torch's functions, without underscores around it -> its entry."""
