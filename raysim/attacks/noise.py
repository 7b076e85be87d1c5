"""An attack that sends noise."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import NonNegative
from raysim._exchange.channel.sender_state import Hostile
from raysim._exchange.channel.transform_base_classes import Attack


@dataclass(frozen=True)
class Noise(Attack):
    """Byzantine clients send Gaussian noise z_i ~ N(0, std² I) instead of x_i, or x_i + z_i.

    Every message has new, independent noise. With std=0 they send zeros, like clients that have failed.

    Paper: Blanchard, El Mhamdi, Guerraoui, Stainer, Machine Learning with Adversaries: Byzantine Tolerant Gradient
    Descent, 2017, https://arxiv.org/abs/1703.02757.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        std: standard deviation of each number, at least 0.
        add: add the noise to the row instead of replacing it.
    """

    example_fields = ({"hostile": 0.3, "std": 0.1},)

    hostile: Hostile
    std: NonNegative
    add: bool = False

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return noise, with or without the row."""
        noise_HP = streams.normal(key_H, rows_HP.shape[1]).to(rows_HP).mul_(self.std)
        return noise_HP.add_(rows_HP) if self.add else noise_HP
