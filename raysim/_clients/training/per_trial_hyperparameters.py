"""Hyperparameters that differ between the rows of a vectorised batch: columns [C, 1] in place of plain numbers.

The rows may belong to several experiments that differ only in numbers, such as learning rate or momentum.
Code that works on some of the rows slices these columns to match.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection
from typing import Any

from torch import Tensor

from raysim._core.optimizer_calls import (
    map_optimizer_tensors,
)
from raysim._core.optimizer_interface import SHAPES
from raysim._core.plugin import Plugin

VARIED = "_varied"  # attribute of a plug-in: names of its fields that hold columns
_OF_CLIENTS = (
    "_of_clients"  # attribute of an optimiser: the ids of its tensors that have a row for each client
)


def copy_with_per_row_values(plugin: Any, **fields: Any) -> Any:
    """Copy a plug-in, with per-row values [C, 1] or plug-ins that hold them in these fields. Nothing is checked."""
    changed = object.__new__(type(plugin))  # without values derived from the plain numbers
    for f in dataclasses.fields(plugin):
        object.__setattr__(changed, f.name, fields.get(f.name, getattr(plugin, f.name)))
    if SHAPES in vars(plugin):
        object.__setattr__(changed, SHAPES, vars(plugin)[SHAPES])
    names = dict.fromkeys((*getattr(plugin, VARIED, ()), *fields))
    object.__setattr__(changed, VARIED, tuple(names))
    return changed


def slice_hyperparameters(value: Any, a: int, b: int) -> Any:
    """Slice per-row hyperparameters to rows a..b-1, in a tensor or inside a plug-in; return other values unchanged."""
    if isinstance(value, float):
        return value
    if isinstance(value, Tensor):
        return value[a:b] if value.dim() == 2 else value
    if marked := getattr(value, _OF_CLIENTS, None):
        return _copy_with_marked_tensors(value, lambda tensor: tensor[a:b] if id(tensor) in marked else None)
    names = getattr(value, VARIED, ())
    if not names or not isinstance(value, Plugin):
        return value
    return copy_with_per_row_values(
        value, **{name: slice_hyperparameters(getattr(value, name), a, b) for name in names}
    )


def mark_per_client_tensors(optimizer: Any, clients: int, P: int, common: Collection[int]) -> Any:
    """Return a rule's optimiser with its per-client tensors marked, so that ``slice_hyperparameters`` slices them.

    Args:
        optimizer: the optimiser that a client function made.
        clients: number of clients in the block.
        P: length of the model, since a vector of this length belongs to all clients.
        common: ids of tensors that all clients have received, whatever their shape.
    """

    def rows_in(tensor: Tensor) -> Tensor | None:
        has_rows = tensor.shape[:1] == (clients,) and tensor.shape != (P,)
        return tensor if has_rows and id(tensor) not in common else None

    return _copy_with_marked_tensors(optimizer, rows_in)


def _copy_with_marked_tensors(optimizer: Any, rows_in: Callable[[Tensor], Tensor | None]) -> Any:
    """Copy an optimiser with each tensor replaced by ``rows_in(tensor)`` and marked, unless that is None."""
    marked = set()

    def mark(tensor: Tensor) -> Tensor:
        rows = rows_in(tensor)
        if rows is None:
            return tensor
        marked.add(id(rows))
        return rows

    copied = map_optimizer_tensors(optimizer, mark)
    vars(copied)[_OF_CLIENTS] = marked
    return copied if marked else optimizer
