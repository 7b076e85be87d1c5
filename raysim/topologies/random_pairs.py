"""Pairs of clients that change in every round."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from scipy.sparse import csr_array

from raysim._core import streams
from raysim._core.interfaces import Topology
from raysim._core.plugin import CountOrZero


@dataclass(frozen=True)
class RandomPairs(Topology):
    """In every round clients form random pairs, with w = 1/2. Of an odd number, one stays alone.

    Paper: Boyd, Ghosh, Prabhakar, Shah, Randomized Gossip Algorithms, 2006, https://doi.org/10.1109/TIT.2006.874516.

    Args:
        seed: random seed of the pairs, independent of the experiment's.
    """

    varies: ClassVar[bool] = True

    seed: CountOrZero = 0

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W of this round."""
        order_N = np.argsort(
            streams.bits(streams.key(self.seed, "pairs", round), clients).numpy(), kind="stable"
        )
        partner_N = order_N[np.minimum(np.arange(clients) ^ 1, clients - 1)]
        places = (np.r_[order_N, order_N], np.r_[order_N, partner_N])
        return csr_array((np.full(2 * clients, 0.5), places), (clients, clients))
