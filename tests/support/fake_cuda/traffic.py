"""The bytes that a kernel reads and writes, and a way to count large networks without computing them."""

import functools
import math

import numpy as np
import torch

from tests.support.fake_cuda.state import GPU

PICKING = {"index", "index_select", "gather"}
"""They read only as much of their first argument as they return."""
OVERWRITING = {"copy_", "fill_", "zero_", "_foreach_copy_", "_foreach_zero_"}
"""They do not read their first argument."""
LARGE = 1 << 15
"""Numbers in a tensor from which ``GPU.computes`` can turn arithmetic off."""

_layouts = {}


def tensors_in(value):
    if isinstance(value, torch.Tensor):
        return [value]
    return [t for part in value for t in tensors_in(part)] if isinstance(value, (list, tuple)) else []


def size(value):
    """Bytes of the tensors in a value; an expanded axis is read once."""
    axes = lambda t: (n for n, stride in zip(t.shape, t.stride(), strict=True) if stride)
    return sum(t.element_size() * math.prod(axes(t)) for t in tensors_in(value))


def moved(name, args, result):
    """Bytes of a kernel that reads each argument and writes each result once."""
    if name in PICKING:
        return size(args[1:]) + 2 * size(result)
    if name.endswith("_"):
        return size(args) + (0 if name in OVERWRITING else size(args[0]))
    return size(args) + size(result)


def call_if_computing(op, function, /, *args, **named):
    """Call a kernel. If the device does not compute, large ones return zeros in the layouts of their first call."""
    if GPU.computes:
        return function(*args, **named)
    if op.__name__.startswith("empty"):  # no kernel may fill it
        empty = function(*args, **named)
        return empty.zero_() if empty.numel() < LARGE else _recipe(empty, [])([])
    given = tensors_in([args, list(named.values())])
    if not any(t.is_floating_point() and t.numel() >= LARGE for t in given):
        return function(*args, **named)
    key = op, repr(described([args, list(named.items())]))
    if key not in _layouts:
        _layouts[key] = _recipe(function(*args, **named), given)
    return _layouts[key](given)


def described(value):
    if isinstance(value, torch.Tensor):
        return value.shape, value.stride(), value.dtype
    return [described(part) for part in value] if isinstance(value, (list, tuple)) else value


def _recipe(value, given):
    """A function that makes such a result from other arguments."""
    if isinstance(value, (list, tuple)):
        kind, parts = type(value), [_recipe(part, given) for part in value]
        return lambda given: kind([part(given) for part in parts])
    if not isinstance(value, torch.Tensor):
        return lambda given: value
    for place in (place for place, t in enumerate(given) if t is value):
        return lambda given, place=place: given[place]
    return functools.partial(
        _zeros, value.untyped_storage().nbytes(), value.dtype, value.shape, value.stride()
    )


def _zeros(nbytes, dtype, shape, strides, given):
    pages = np.zeros(nbytes, np.uint8)  # unlike torch's zeros, they take no time until they are touched
    return torch.empty(0, dtype=dtype).set_(torch.from_numpy(pages).untyped_storage(), 0, shape, strides)
