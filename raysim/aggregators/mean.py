"""The plain mean."""

from __future__ import annotations

from dataclasses import dataclass

from torch import Tensor

from raysim._core.interfaces import Aggregator


@dataclass(frozen=True)
class Mean(Aggregator):
    """The mean of all rows, as a baseline for robust aggregators. A single Byzantine row can move it anywhere.

    Paper: none.
    """

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return the mean."""
        return rows_CP.mean(0)
