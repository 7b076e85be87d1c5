"""Locate a traced network's parameters and constants in their flat vectors (see ``layer_descriptions.py``)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.tracing.layer_descriptions import FROZEN, NONE


class TracedWeights:
    """Knows a network's tensors by their identity.

    Attributes:
        unused: the columns of the trained parameters that no stage has taken yet, by name.
        constants: those that stages have taken.
    """

    def __init__(self, network: NetworkFunction) -> None:
        self.unused = dict(network.columns)
        self.constants: list[Tensor] = []
        self._next = FROZEN
        module = network.module
        row = network.parameters.named
        self._trained = {id(row[name]): name for name in network.columns}
        attributes = (v for layer in module.modules() for v in vars(layer).values() if isinstance(v, Tensor))
        tensors = (*module.parameters(), *module.buffers(), *attributes)
        self._fixed = {id(t) for t in tensors if not t.requires_grad} - set(map(id, row.values()))
        self._made: list[Tensor] = []  # kept alive, or other tensors would get their ids

    def column(self, tensor: Any, shape: Sequence[int]) -> int:
        """Return where a tensor of this shape begins; ``NONE`` for None."""
        if tensor is None:
            return NONE
        name = self._trained.get(id(tensor))
        known = name is not None or id(tensor) in self._fixed
        if not known or tensor.shape != tuple(shape) or tensor.dtype != torch.float32:
            raise NotImplementedError("with weights that are computed, or not float32")
        if name is None:
            column = self._next
            self._next -= tensor.numel()
            self.constants.append(tensor)
            return column
        if name not in self.unused:  # the backward pass changes a weight as soon as it has its gradient
            raise NotImplementedError("with weights that were used before")
        return self.unused.pop(name).start

    def constant(self, function: Callable[..., Tensor], *tensors: Tensor) -> Tensor:
        """Return a function of some tensors, which is a constant if they are."""
        made = function(*tensors)
        self._made.append(made)
        if self._fixed.issuperset(map(id, tensors)):
            self._fixed.add(id(made))
        return made

    def view(self, tensor: Tensor, viewed: Tensor) -> Tensor:
        """Return ``viewed``. It stands for a parameter or constant if it only gives that another shape."""
        same = viewed.data_ptr() == tensor.data_ptr() and viewed.numel() == tensor.numel()
        if not (same and viewed.is_contiguous() and tensor.is_contiguous()):
            return viewed
        if id(tensor) in self._trained:
            self._trained[id(viewed)] = self._trained[id(tensor)]
        return self.constant(lambda _: viewed, tensor)
