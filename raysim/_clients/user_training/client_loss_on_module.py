"""Compute one client's loss on an ordinary ``nn.Module``, with the values that the rule sent to the client."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.array_to_tensor import move_tensors
from raysim._clients.neural_network.features_and_head import ModuleNet
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.user_training.pass_counter import MARK
from raysim._core.plugin import ConfigError

IGNORED = (
    "This rule gives clients its own loss, which the function in Local.train does not use. Give the function a "
    "parameter called client, and compute loss = client.loss(model, x, y), or your own loss from client.received."
)


class Received:
    """Computes one client's loss, and notes whether the user's code has asked for it.

    Args:
        modules: makes the frozen models.
        loss: the rule's loss for this client alone; None for the experiment's.
        by_function: a training function calls it, whose passes ``PassCounter`` counts.
        device: of the client's model.
    """

    def __init__(
        self, modules: ClientModuleFactory, loss: BlockLoss | None, by_function: bool, device: torch.device
    ) -> None:
        self._device = device
        self._modules = modules
        self._loss = loss
        self._by_function = by_function
        self._used = False
        self._values: list[Any] = []
        if loss is not None:
            entries = loss.values.entries(int(loss.place_C[0]))
            values = loss.values.arguments_for_client(entries, lambda _, x_P: self._frozen_net(x_P))
            self._values = values if device == modules.network.device else move_tensors(values, device)

    def _frozen_net(self, x_P: Tensor) -> ModuleNet:
        module, _ = self._modules.new(x_P, self._device)
        vars(module)[MARK] = True
        module.eval()
        return ModuleNet(self._modules.network, module.requires_grad_(False))

    def values(self) -> tuple[Any, ...]:
        """Return the rule's values; a training function gets copies of tensors, which it may change."""
        if self._by_function and not self._used:
            self._values = [value.clone() if isinstance(value, Tensor) else value for value in self._values]
        self._used = True
        return tuple(self._values)

    def loss(self, model: nn.Module, x_B: Tensor, y_B: Tensor) -> Tensor:
        """Return the mean loss on a batch."""
        network = self._modules.network
        if not isinstance(x_B, Tensor) or not isinstance(y_B, Tensor):
            raise ConfigError(
                "client.loss needs the inputs and the targets as one tensor each. For other batches, compute the loss "
                "yourself, with the rule's values in client.received."
            )
        x_B = x_B.to(self._device)
        y_B = y_B.to(self._device)
        if self._loss is None:
            return network.loss_of(model, x_B, y_B)
        counted = not self._by_function and not self._loss.place_C[0]
        return self._loss.mean(ModuleNet(network, model), x_B, y_B, self.values(), counted)

    def require_used(self) -> None:
        """Refuse a training that has ignored the rule's loss."""
        if self._loss is not None and not self._used:
            raise ConfigError(IGNORED)
