"""Stragglers: most devices are nearly as fast as the fastest, and a few are much slower."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, ClassVar

import numpy as np
from pydantic import Field
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import Positive
from raysim._exchange.clock.base_classes import Distribution


@dataclass(frozen=True)
class Pareto(Distribution):
    """highest / min(cap, u^(-1/shape)) with a uniform u for each device: times have a Pareto tail, not speeds.

    With shape 1 half of all devices are more than 2 times slower than the fastest, and one in ten more than 10 times.

    Paper: none; the sleeping times of clients in Plato, https://github.com/TL-System/plato.

    Args:
        shape: exponent of the tail; larger values give fewer stragglers.
        cap: the largest factor by which a device is slower than the fastest.
        highest: the value of the fastest device.
    """

    continuous: ClassVar[bool] = True

    shape: Positive = 1.0
    cap: Annotated[float, Field(ge=1, allow_inf_nan=False)] = 60.0
    highest: Positive = 1.0

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """One number for each key."""
        u_C = streams.uniform(key_C).numpy().astype(float) + 2.0**-25
        return self.highest / np.minimum(self.cap, u_C ** (-1 / self.shape))
