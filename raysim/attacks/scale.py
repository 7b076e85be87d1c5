"""An attack that scales updates to increase their weight."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from torch import Tensor

from raysim._core.plugin import Positive
from raysim._exchange.channel.sender_state import Hostile
from raysim._exchange.channel.transform_base_classes import Attack


@dataclass(frozen=True)
class Scale(Attack):
    """Byzantine clients send factor x_i instead of x_i, which gives them more weight in a mean.

    If the other clients are near their optimum, factor 1/w_i, with w_i the client's weight in the mean, moves the
    global model to the Byzantine client's own: model replacement. Combine it with an attack on what that client learns:
    (Backdoor(hostile), Scale(hostile, factor)) with the same share or numbers affects the same clients.

    Paper: Bagdasaryan, Veit, Hua, Estrin, Shmatikov, How To Backdoor Federated Learning, 2020,
    https://arxiv.org/abs/1807.00459.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        factor: the factor, above 0.
    """

    example_fields = ({"hostile": 0.3, "factor": 3.0},)

    hostile: Hostile
    factor: Positive

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return the scaled rows."""
        return rows_HP * self.factor
