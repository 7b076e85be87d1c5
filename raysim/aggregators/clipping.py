"""Centered clipping."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core.interfaces import Aggregator
from raysim._core.plugin import Count, Positive
from raysim.aggregators.columns import distances, finite


@dataclass(frozen=True)
class CenteredClipping(Aggregator):
    """Centered clipping: the mean of rows that are clipped around the previous round's result.

    v ← v + mean_i (x_i - v) min(1, τ / ||x_i - v||), several times per round. v is kept between rounds and starts at
    0.

    However far away, one row moves v by at most τ/n per step. f Byzantine rows of n move v by at most τ f / (n - f)
    from the mean of honest rows within τ of it. Honest rows must therefore change slowly between rounds: in the paper
    clients send momentum (``SGD(momentum=...)`` with ``Local.keep_state``). Rows that are not finite are ignored.

    Paper: Karimireddy, He, Jaggi, Learning from History for Byzantine Robust Optimization, 2021,
    https://arxiv.org/abs/2012.10333.

    Args:
        radius: τ, the largest influence of a row, in the rows' unit, above 0.
        iterations: steps per round, at least 1.
    """

    keeps: ClassVar[bool] = True

    radius: Positive
    iterations: Count = 3

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return v after this round."""
        rows_CP, v_P = finite(rows_CP), before_P
        tiny = torch.finfo(torch.float64).tiny
        for _ in range(self.iterations):
            length_C = distances(rows_CP, v_P).clamp_(min=tiny)
            share_C = (self.radius / length_C).clamp_(max=1) / len(rows_CP)
            v_P = (1 - float(share_C.sum())) * v_P + torch.mv(rows_CP.t(), share_C.to(rows_CP.dtype))
        return v_P
