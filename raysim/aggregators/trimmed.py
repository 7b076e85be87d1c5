"""The coordinate-wise trimmed mean."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core.interfaces import Aggregator
from raysim._core.plugin import ConfigError
from raysim.aggregators.columns import Part, count, sorted_columns


@dataclass(frozen=True)
class TrimmedMean(Aggregator):
    """Trimmed mean: in each coordinate the mean without the b largest and the b smallest values.

    With at most b Byzantine rows, each coordinate stays between the smallest and largest honest value. NaN counts as
    the largest value.

    Paper: Yin, Chen, Ramchandran, Bartlett, Byzantine-Robust Distributed Learning: Towards Optimal Statistical Rates,
    2018, https://arxiv.org/abs/1803.01498.

    Args:
        trim: b, at least the number of Byzantine rows: a number, or a share below 0.5, rounded up. 2 b must be less
            than the number of rows.
    """

    by_coordinate: ClassVar[bool] = True

    trim: Part

    def fit(self, rows: int) -> None:
        """Require that some values remain."""
        b = count(self.trim, rows)
        if 2 * b >= rows:
            raise ConfigError(
                f"TrimmedMean.trim={self.trim} removes the {b} largest and smallest values, which leaves none of "
                f"{rows}. Use at most {(rows - 1) // 2}, or more clients per round."
            )

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return the means of the middle values."""
        b, out_P = count(self.trim, len(rows_CP)), torch.empty_like(rows_CP[0])
        for piece, values in sorted_columns(rows_CP):
            out_P[piece] = torch.from_numpy(values[:, b : len(rows_CP) - b].mean(axis=1))
        return out_P
