"""Log-normal values: most devices are near the median, some several times above or below it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import Positive
from raysim._exchange.clock.base_classes import Distribution


@dataclass(frozen=True)
class LogNormal(Distribution):
    """median · exp(sigma · z) with a standard normal z for each device.

    A third of all devices differ from the median by a factor of more than exp(sigma): 1.6 for sigma = 0.5.

    Paper: none; the distribution that is usually fitted to measured fleets.

    Args:
        median: median of the values.
        sigma: standard deviation of the logarithm.
    """

    example_fields = ({"sigma": 0.5}, {"median": 2e7, "sigma": 1.0})
    continuous: ClassVar[bool] = True

    median: Positive = 1.0
    sigma: Positive = 0.5

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """One number for each key."""
        return self.median * np.exp(self.sigma * streams.normal(key_C).numpy().astype(float))
