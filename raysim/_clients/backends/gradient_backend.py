"""The base class of backends that local steps use: losses and gradients for a block of clients."""

from __future__ import annotations

import torch
from torch import Tensor

from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._clients.training.per_layer_optimizer import find_per_layer_optimizer
from raysim._clients.training.training_inputs_and_result import weighted_sum
from raysim._core.optimizer_interface import Optimizer, Rows

Saved = tuple[tuple[Tensor, Tensor], ...]
"""Views of tensors, each with a copy of its values."""


class GradientBackend:
    """Computes losses and gradients of rows.

    Args:
        network: the network and its loss.
    """

    def __init__(self, network: NetworkFunction) -> None:
        self.network = network
        self._gradients = torch.empty(0)
        self.unused = [(slice(None), network.columns[name]) for name in network.facts.unused]
        """Rows and columns of the parameters that got no gradient in the last call of ``gradient``."""

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Loss [C] and gradient [C, P] of every row on its batch; the next call may overwrite the gradient.

        If rows have running statistics, the gradient holds their values after the batch (see
        ``NetworkFunction.without_statistics``).
        """
        raise NotImplementedError

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Loss [C] of every row on its batch, bitwise equal to that of ``gradient``."""
        raise NotImplementedError

    def rule_gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> tuple[Tensor, Tensor]:
        """As ``gradient``, of a rule's loss. Only the backends that ``backend_for_rule_loss`` returns have it."""
        raise NotImplementedError

    def rule_value(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> Tensor:
        """As ``value``, likewise."""
        raise NotImplementedError

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Gradient of each example's loss by its input, [C, B, ...]."""
        raise NotImplementedError

    def gradient_buffer(self, x_CP: Tensor) -> Tensor:
        """Uninitialised memory for gradients of ``x_CP``, which all steps share: allocating it would take longer."""
        if self._gradients.shape[0] < len(x_CP) or self._gradients.device != x_CP.device:
            self.release()
            self._gradients = torch.empty_like(x_CP, memory_format=torch.contiguous_format)
        return self._gradients[: len(x_CP)]

    def release(self) -> None:
        """Free the memory of ``gradient_buffer``."""
        self._gradients = torch.empty(0)

    def without_gradient(self, optimizer: Optimizer, x_CP: Tensor, state: Rows) -> Saved:
        """Save the parameters in ``unused``, and the optimiser's state for each of their numbers."""
        if not self.unused:
            return ()
        if layers := find_per_layer_optimizer(optimizer):
            by_layer = layers.state_of(state)
            views = [x_CP[place] for place in self.unused]
            views += [
                t[rows] for rows, at in self.unused for t in by_layer[layers.columns.index(at)].values()
            ]
        else:
            wide = [t for t in (x_CP, *state.values()) if t.shape[1:] == (self.network.P,)]
            views = [t[place] for t in wide for place in self.unused]
        return tuple((view, view.clone()) for view in views)

    def total_gradient(self, x_P: Tensor, batch: Batch, weight_C: Tensor) -> Tensor:
        """Weighted sum of all clients' gradients at one point, [P]."""
        _, grad_CP = self.gradient(x_P.expand(len(batch.y_CB), -1).contiguous(), batch)
        return weighted_sum(grad_CP, weight_C)

    @torch.no_grad()
    def outputs(self, x_CP: Tensor, x_CB: Tensor) -> Tensor:
        """Every row's outputs for its by_layer inputs [C, B, ...], outside training: [C, B, ...]."""
        return torch.stack([self.network.eval_outputs(x_P, x_B) for x_P, x_B in zip(x_CP, x_CB, strict=True)])

    def unit_example_weights(self, batch: Batch) -> Tensor:
        """Weights [C, B] for the sum of a client's losses. Padding matters only where examples are mixed."""
        if batch.weight_CB is not None and (self.network.statistics or self.network.facts.plain):
            return (batch.weight_CB > 0).to(batch.weight_CB)
        return torch.ones(batch.y_CB.shape[:2], device=batch.x_CB.device)
