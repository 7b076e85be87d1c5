"""Average rows in small groups before another aggregator combines them."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._core import streams
from raysim._core.interfaces import Aggregator
from raysim._core.plugin import ConfigError, Count


@dataclass(frozen=True)
class Bucketing(Aggregator):
    """Bucketing: rows are distributed randomly to buckets of s, and another aggregator combines the buckets' means.

    There are ⌈n/s⌉ buckets; the last one is the mean of the remaining rows. Means of different clients differ less
    than the clients, which helps aggregators that would follow only some of them. But a Byzantine row affects its whole
    bucket, so f Byzantine of n rows become f of ⌈n/s⌉: an aggregator with a share of Byzantine rows needs s times the
    clients' share. Every round draws new buckets.

    Paper: Karimireddy, He, Jaggi, Byzantine-Robust Learning on Heterogeneous Datasets via Bucketing, 2022,
    https://arxiv.org/abs/2006.09365.

    Args:
        aggregator: the aggregator that combines the buckets.
        size: s, rows per bucket, fewer than the number of rows; 1 only shuffles.
    """

    aggregator: Aggregator
    size: Count = 2

    @property
    def keeps(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if the inner aggregator keeps state."""
        return self.aggregator.keeps

    def fit(self, rows: int) -> None:
        """Require at least two buckets, and as many as the inner aggregator needs."""
        buckets = -(-rows // self.size)
        if buckets < 2:
            raise ConfigError(
                f"Bucketing.size={self.size} puts all {rows} rows into one bucket, which is their mean. Use a smaller "
                "size or more clients per round."
            )
        try:
            self.aggregator.fit(buckets)
        except ConfigError as error:
            raise ConfigError(
                f"Bucketing combines {rows} rows into {buckets} buckets of {self.size}. {error}"
            ) from None

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Combine the buckets' means."""
        order_C = streams.permutation(streams.key(key, "buckets"), len(rows_CP))
        bucket_C = torch.empty_like(order_C)
        bucket_C[order_C] = torch.arange(len(rows_CP)) // self.size
        size_B = bucket_C.bincount()
        mean_BP = rows_CP.new_zeros(len(size_B), rows_CP.shape[1]).index_add_(0, bucket_C, rows_CP)
        mean_BP /= size_B.unsqueeze(1)
        return self.aggregator.combine(mean_BP, streams.key(key, "inner"), before_P)
