"""The geometric median."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._core.interfaces import Aggregator
from raysim._core.plugin import Count, Positive
from raysim.aggregators.columns import distances, finite


@dataclass(frozen=True)
class GeometricMedian(Aggregator):
    """Geometric median (RFA): the point with the smallest sum of distances to all rows, by smoothed Weiszfeld steps.

    z ← Σ_i w_i x_i / Σ_i w_i,  w_i = 1 / max(ν, ||z - x_i||), a fixed number of times from z = 0. For updates this is
    the current model, and the first step uses only the direction of each row. The exact median moves with the rows,
    but z after a few steps depends on the origin.

    If a share a < 1/2 of the rows is Byzantine, the median's distance from any point is at most 2 (1 - a) / (1 - 2 a)
    times that of the furthest honest row. Rows that are not finite are ignored.

    Paper: Pillutla, Kakade, Harchaoui, Robust Aggregation for Federated Learning, 2019,
    https://arxiv.org/abs/1912.13445.

    Args:
        iterations: steps, at least 1.
        smoothing: ν, above 0, in the rows' unit; rows that are closer get no more weight.
    """

    iterations: Count = 8
    smoothing: Positive = 1e-6

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return the point after all steps."""
        rows_CP = finite(rows_CP)
        z_P = torch.zeros_like(rows_CP[0])
        for _ in range(self.iterations):
            weight_C = distances(rows_CP, z_P).clamp_(min=self.smoothing).reciprocal_()
            z_P = torch.mv(rows_CP.t(), (weight_C / weight_C.sum()).to(rows_CP.dtype))
        return z_P
