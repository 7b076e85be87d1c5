"""The coordinate-wise median."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from torch import Tensor

from raysim._core.interfaces import Aggregator
from raysim.aggregators.columns import median


@dataclass(frozen=True)
class Median(Aggregator):
    """Coordinate-wise median: in each coordinate the middle value, or the mean of the two middle values.

    If fewer than half of the rows are Byzantine, each coordinate stays between the smallest and largest honest value.
    If clients' data differ, the median differs from the mean even without attackers. NaN counts as the largest value.

    Paper: Yin, Chen, Ramchandran, Bartlett, Byzantine-Robust Distributed Learning: Towards Optimal Statistical Rates,
    2018, https://arxiv.org/abs/1803.01498.
    """

    by_coordinate: ClassVar[bool] = True

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return the medians."""
        return median(rows_CP)
