"""Gives a user's client function copies of the server's values, so that it may write to them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._core.common.map_nested_tensors import map_leaves


class ServerValueCopies:
    """The shared values of one exchange on one worker. A tensor is copied again only after a block has changed it."""

    def __init__(self, shared: tuple[Any, ...]) -> None:
        self._shared = shared
        self._copies: dict[int, tuple[Tensor, int]] = {}

    def for_block(self) -> tuple[Any, ...]:
        """Return the values as the server sent them."""
        return map_leaves(self._writable_copy, self._shared)

    def _writable_copy(self, value: Any) -> Any:
        if type(value) is Table:
            return replace(value, rows_GP=self._writable_copy(value.rows_GP))
        if isinstance(value, np.ndarray):
            return value.copy()
        if not isinstance(value, Tensor) or value.requires_grad:
            return value
        lent, version = self._copies.get(id(value), (None, 0))
        if lent is None or lent._version != version:
            lent = value.clone()
            self._copies[id(value)] = lent, lent._version
        return lent
