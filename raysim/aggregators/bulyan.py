"""Bulyan."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from raysim._core.interfaces import Aggregator
from raysim._core.plugin import ConfigError
from raysim.aggregators.columns import Part, count, finite, sorted_columns
from raysim.aggregators.krum import pairwise_squared_distances


@dataclass(frozen=True)
class Bulyan(Aggregator):
    """Bulyan: Krum chooses rows one by one, and in each coordinate the values nearest to their median are averaged.

    Krum runs n - 2 f times, each time on the m rows that it has not chosen yet, with max(1, m - f - 2) neighbours. In
    each coordinate the result is the mean of the n - 4 f chosen values that are closest to the median of the chosen
    ones. Of rows with equal scores, the one with the lower score among all n rows is chosen, and of equally close
    values the lower one.

    A row that Krum accepts can still be far off in a single coordinate. Here, with at most f Byzantine rows, each
    coordinate stays between the smallest and largest honest value. Rows that are not finite count as infinitely far
    away. Choosing takes time in proportion to n³.

    Paper: El Mhamdi, Guerraoui, Rouault, The Hidden Vulnerability of Distributed Learning in Byzantium, 2018,
    https://arxiv.org/abs/1802.07927.

    Args:
        byzantine: f, at least the number of Byzantine rows: a number, or a share below 0.25, rounded up. Bulyan needs
            4 f + 3 rows.
    """

    example_fields = ({"byzantine": 1},)

    byzantine: Part

    def fit(self, rows: int) -> None:
        """Require the paper's number of rows."""
        f = count(self.byzantine, rows)
        if rows < 4 * f + 3:
            fewer = f"at most {(rows - 3) // 4} Byzantine rows, or " if rows >= 7 else ""
            raise ConfigError(
                f"Bulyan.byzantine={self.byzantine} is {f} of {rows} rows, which needs at least 4 f + 3 = {4 * f + 3} "
                f"rows. Use {fewer}more clients per round."
            )

    def combine(self, rows_CP: Tensor, key: Tensor, before_P: Tensor) -> Tensor:
        """Return the means of the values around the medians."""
        n, near_CP = len(rows_CP), finite(rows_CP)
        f = count(self.byzantine, n)
        if len(near_CP) > n - 2 * f:
            near_CP = near_CP[_select_by_krum(pairwise_squared_distances(near_CP).numpy(), n, f)]
        out_P = torch.empty_like(rows_CP[0])
        for piece, values in sorted_columns(near_CP):
            out_P[piece] = torch.from_numpy(_mean_around_median(values, max(1, len(near_CP) - 2 * f)))
        return out_P


def _select_by_krum(square_CC: np.ndarray, n: int, f: int) -> list[int]:
    """Return the n - 2 f rows that Krum chooses in turn, from the squared distances of those that are finite."""
    square_CC = np.minimum(
        square_CC, square_CC.T
    )  # two rows that are each other's only neighbour tie exactly
    left_M, chosen, first_C = np.arange(len(square_CC)), [], None
    # Neighbours are sorted once; the last of each row is the row itself.
    who_MM = square_CC.argsort(axis=1, kind="stable")
    square_MM = np.take_along_axis(square_CC, who_MM, 1)
    for done in range(n - 2 * f):
        M = len(left_M)
        score_M = square_MM[:, : min(max(1, n - done - f - 2), M - 1)].sum(1)
        first_C = score_M if first_C is None else first_C
        best = np.lexsort((first_C[left_M], score_M))[0]
        chosen.append(int(left_M[best]))
        stays_MM = who_MM != left_M[best]
        stays_MM[best] = False
        who_MM, square_MM = (each[stays_MM].reshape(M - 1, M - 1) for each in (who_MM, square_MM))
        left_M = np.delete(left_M, best)
    return chosen


def _mean_around_median(values: np.ndarray, number: int) -> np.ndarray:
    """Return the mean of so many values nearest to the median, for each row of sorted values [columns, C]."""
    C = values.shape[1]
    median = (values[:, (C - 1) // 2] / 2 + values[:, C // 2] / 2)[:, None]
    # The nearest values are consecutive. Their window moves up while the value that enters is nearer than the one
    # that leaves.
    first = (values[:, number:] - median < median - values[:, : C - number]).sum(1, keepdims=True)
    return np.take_along_axis(values, first + np.arange(number), 1).mean(1)
