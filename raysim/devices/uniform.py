"""Uniformly distributed values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import ConfigError, Positive
from raysim._exchange.clock.base_classes import Distribution


@dataclass(frozen=True)
class Uniform(Distribution):
    """Uniform between ``low`` and ``high``.

    Paper: none.

    Args:
        low: the lowest value.
        high: the highest value.
    """

    example_fields = ({"low": 0.5, "high": 2.0},)
    continuous: ClassVar[bool] = True

    low: Positive
    high: Positive

    def check(self) -> None:
        """Refuse an empty interval."""
        if self.high < self.low:
            raise ConfigError(f"Uniform.high is {self.high}, below low={self.low}. Swap them.")

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """One number for each key."""
        return self.low + (self.high - self.low) * streams.uniform(key_C).numpy().astype(float)
