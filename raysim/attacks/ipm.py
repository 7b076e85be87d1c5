"""Inner product manipulation, which sends the negative honest mean."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from torch import Tensor

from raysim._core.plugin import Positive
from raysim._exchange.channel.sender_state import Hostile
from raysim._exchange.channel.transform_base_classes import Attack


@dataclass(frozen=True)
class InnerProduct(Attack):
    """Inner product manipulation: all Byzantine clients send -scale μ, where μ is the mean of the honest clients' rows.

    A small scale is hard to distinguish from honest rows and gives robust rules a mean with the wrong sign. A large
    one reverses a plain mean: m Byzantine clients of n do so from scale (n - m)/m on. With a sign compressor after it,
    they vote against the sign of the honest mean. μ is the unweighted mean over the honest clients of the cohort,
    before any transform. In a cohort without honest clients, Byzantine ones send zeros.

    The attack knows what a real attacker could not: rounds with a Byzantine client train every client twice.

    Paper: Xie, Koyejo, Gupta, Fall of Empires: Breaking Byzantine-tolerant SGD by Inner Product Manipulation, 2019,
    https://arxiv.org/abs/1903.03936.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        scale: L2 norm of the rows relative to the honest mean, above 0.
    """

    example_fields = ({"hostile": 0.3},)

    watches = ("mean",)

    hostile: Hostile
    scale: Positive = 0.1

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return the negative scaled mean, the same for all."""
        return (known["mean"] * -self.scale).expand_as(rows_HP)
