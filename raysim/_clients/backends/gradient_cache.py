"""Caches per-client gradients computed for a sum, since rules such as FedGA request them in the next exchange."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

MEMORY, BLOCKS = 1 << 27, 64
"""Bytes and blocks that are kept at most. Other gradients are computed again, with the same bits."""


class _CachedBlockGradients(NamedTuple):
    examples: object
    ids_C: np.ndarray
    at: Tensor
    grad_CP: Tensor


class GradientCache:
    """The gradients of the latest blocks, by their training set, their clients and their point."""

    def __init__(self) -> None:
        self._blocks: list[_CachedBlockGradients] = []

    def keep(self, examples: object, ids_C: np.ndarray, at: Tensor, grad_CP: Tensor) -> None:
        """Keep rows to which nothing else refers, in place of the oldest ones."""
        self._blocks.append(_CachedBlockGradients(examples, ids_C.copy(), at.clone(), grad_CP))
        while (
            len(self._blocks) > BLOCKS
            or sum(block.grad_CP.nbytes + block.at.nbytes for block in self._blocks) > MEMORY
        ):
            del self._blocks[0]

    def take(self, examples: object, ids_C: np.ndarray, at: Tensor) -> Tensor | None:
        """Return and forget the rows, [C, P]; None if they are not kept."""
        for i, block in enumerate(self._blocks):
            if (
                block.examples is examples
                and np.array_equal(block.ids_C, ids_C)
                and torch.equal(block.at, at)
            ):
                return self._blocks.pop(i).grad_CP
        return None
