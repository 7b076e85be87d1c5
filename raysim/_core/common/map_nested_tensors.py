"""Changes the tensors inside tuples, lists and dictionaries."""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Callable
from typing import Any

import numpy as np
from torch import Tensor


def map_leaves(change: Callable[[Any], Any], value: Any) -> Any:
    """Return new containers of the same types, with ``change`` applied to everything else in them."""
    if isinstance(value, dict):
        changed = copy.copy(value)
        for name, part in value.items():
            changed[name] = map_leaves(change, part)
        return changed
    if type(value) in (tuple, list):
        return type(value)(map_leaves(change, part) for part in value)
    if type(value) is deque:
        return deque((map_leaves(change, part) for part in value), value.maxlen)
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return type(value)(*(map_leaves(change, part) for part in value))
    return change(value)


def map_tensors(change: Callable[[Tensor], Any], value: Any) -> Any:
    """As ``map_leaves``, for tensors alone."""
    return map_leaves(lambda leaf: change(leaf) if isinstance(leaf, Tensor) else leaf, value)


def copy_nested_tensors(value: Any) -> Any:
    """Return a value with copies of its containers, arrays and tensors. A tensor that an optimiser may hold stays."""

    def copy_leaf(leaf: Any) -> Any:
        if isinstance(leaf, Tensor) and not leaf.requires_grad:
            return leaf.clone()
        return leaf.copy() if isinstance(leaf, np.ndarray) else leaf

    return map_leaves(copy_leaf, value)
