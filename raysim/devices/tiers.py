"""A few kinds of device, each with its share of all devices."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import ConfigError, Positive
from raysim._exchange.clock.base_classes import Distribution


@dataclass(frozen=True)
class Tiers(Distribution):
    """One of a few values for each device, drawn with given probabilities.

    Paper: none.

    Args:
        values: the values, such as [1, 0.25] for fast and slow devices.
        shares: probability of each value; they sum to 1.
    """

    example_fields = ({"values": [1.0, 0.25], "shares": [0.7, 0.3]},)

    values: tuple[Positive, ...]
    shares: tuple[Positive, ...]

    def check(self) -> None:
        """Refuse shares that do not match the numbers or do not sum to 1."""
        if len(self.values) != len(self.shares) or not self.values:
            raise ConfigError(
                f"Tiers needs a share for each of its values, got {len(self.values)} values and {len(self.shares)} "
                "shares."
            )
        if not math.isclose(sum(self.shares), 1, abs_tol=1e-6):
            raise ConfigError(f"Tiers.shares must sum to 1, got {sum(self.shares):g}.")

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """One number for each key."""
        u_C = streams.uniform(key_C).numpy()
        tier_C = np.searchsorted(np.cumsum(self.shares)[:-1], u_C, side="right")
        return np.array(self.values)[tier_C]
