"""A network that the server computes with: in simulated time, and with random numbers from keys."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

import torch
from torch import Tensor, nn

from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.features_and_head import NO_HEAD, find_head
from raysim._clients.neural_network.logits_detection import Scores
from raysim._clients.neural_network.train_eval_modes import layers_kept_in_eval
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.work_counts import FORWARD
from raysim._core import streams
from raysim._core.plugin import ConfigError


class ServerModel(nn.Module):
    """The experiment's network at the server, to call and train as any module. It begins in evaluation mode.

    Every call takes simulated time: a forward and a backward pass if its result has a gradient, otherwise a forward
    pass. ``Clients.server_model`` makes one.

    Args:
        modules: makes copies of the network.
        x_P: its parameters and running statistics.
        key: for dropout and other random layers.
        count: advances the clock by passes over so many examples.

    Attributes:
        module: the network itself. Calls of it or of its layers take no simulated time.
    """

    def __init__(
        self, modules: ClientModuleFactory, x_P: Tensor, key: Tensor, count: Callable[[float], None]
    ) -> None:
        super().__init__()
        self.module, _ = modules.new(x_P)
        self._held = layers_kept_in_eval(self.module)
        self._copies = modules
        self._key = key
        self._count = count
        self._calls = 0
        self.eval()

    @property
    def head(self) -> nn.Linear:
        """The last ``nn.Linear`` that the network calls."""
        name = find_head(self._copies.network).name
        if name is None:
            raise ConfigError(NO_HEAD)
        return cast("nn.Linear", self.module.get_submodule(name))

    @property
    def scores(self) -> Scores:
        """What the outputs are, as for ``Net.scores``."""
        return find_head(self._copies.network).scores

    @property
    def classifies(self) -> bool:
        """True if the last axis of the outputs has the logits of classes, of which one is right."""
        return self._copies.network.loss.outputs_per_class is True

    def train(self, mode: bool = True) -> ServerModel:
        """Set the mode, except for layers that the network always keeps in evaluation mode."""
        super().train(mode)
        for layer in self._held:
            layer.training = False
        return self

    def forward(self, x_B: Tensor) -> Tensor:
        """Return the logits or predictions for inputs such as those of ``Clients.public``, [B, ...]."""
        self._calls += 1
        network = self._copies.network
        x_B = x_B.to(network.device)
        with torch_generator.seeded(streams.key(self._key, self._calls)):
            out_B = network.on_device(network.outputs_of_module, self.module, x_B).float()
        self._count(len(x_B) * (1.0 if out_B.requires_grad else FORWARD))
        return out_B

    @torch.no_grad()
    def outputs(self, x_N: Tensor, batch_size: int = 256) -> Tensor:
        """Return the outputs for many inputs, without a gradient, [N, ...]."""
        return torch.cat([self(x_B) for x_B in x_N.split(batch_size)])

    def row(self) -> Tensor:
        """Return the present parameters and running statistics as a new row on the CPU, [P]."""
        network = self._copies.network
        x_P = torch.empty(network.P, device=network.device)
        self._copies.read(self._copies.tensors(self.module), x_P)
        return x_P.cpu()
