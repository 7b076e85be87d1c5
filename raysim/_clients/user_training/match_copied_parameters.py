"""Finds the model's parameters again in a copy that a training function trains in its place.

A copy may come from ``deepcopy``, a pickle, or ``load_state_dict`` of another network. What these have in common is
the model's values before their first step.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import torch
from torch import Tensor


class CopiedParameterMap:
    """The parameter of the model that each parameter of an optimiser was copied from.

    Args:
        originals: the model's trainable parameters.
    """

    def __init__(self, originals: list[Tensor]) -> None:
        self._originals = originals
        self._index: dict[Tensor, int | None] = {}
        self._uses: Counter[int | None] = Counter()

    def index(self, parameter: Tensor) -> int | None:
        """Return the index of a parameter's original, or None. The first call must come before its first step."""
        if parameter not in self._index:
            # Equal parameters, such as biases of zero, are taken in their order.
            index = min(
                _indices_of_equal_tensors(parameter, self._originals),
                key=self._uses.__getitem__,
                default=None,
            )
            self._index[parameter] = index
            self._uses[index] += 1
        return self._index[parameter]

    def is_consistent(self, trained: list[Tensor], alike: Callable[[int, int], bool]) -> bool:
        """Return False if a copy's trained values ended up in another parameter than its presumed original.

        Args:
            trained: the model's parameters after training.
            alike: whether it is harmless to mistake one of two parameters for the other.
        """
        for parameter, index in self._index.items():
            ends = _indices_of_equal_tensors(parameter, trained)
            if ends and (index is None or not any(alike(index, end) for end in ends)):
                return False
        return True


def _indices_of_equal_tensors(tensor: Tensor, others: list[Tensor]) -> list[int]:
    return [
        i
        for i, other in enumerate(others)
        if other.shape == tensor.shape and torch.equal(other.to(tensor), tensor)
    ]
