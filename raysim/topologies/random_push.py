"""One-way links that change in every round."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
import torch
from scipy.sparse import csr_array

from raysim._core import streams
from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError, Count, CountOrZero

MOST, MOST_LINKS = 50_000, 25_000_000
DRAWN = 1 << 23  # numbers per draw


@dataclass(frozen=True)
class RandomPush(Topology):
    """In every round each client sends to ``out`` random others, and keeps as large a share as each of them gets.

    Columns of W sum to 1, but rows do not: some clients receive from many others, some from none. Only push-sum
    rules, such as ``StochasticGradientPush``, average correctly over such links.

    Paper: Kempe, Dobra, Gehrke, Gossip-Based Computation of Aggregate Information, 2003,
    https://doi.org/10.1109/SFCS.2003.1238221.

    Args:
        out: the number of clients that each sends to, less than the number of clients.
        seed: random seed of the links, independent of the experiment's.
    """

    varies: ClassVar[bool] = True
    one_way: ClassVar[bool] = True

    out: Count = 1
    seed: CountOrZero = 0

    def fit(self, clients: int) -> None:
        """Require enough other clients."""
        if self.out >= clients:
            raise ConfigError(
                f"RandomPush.out is {self.out}, but with {clients} clients each has {clients - 1} others to send to. "
                "Use fewer, or more clients."
            )
        if clients > MOST or clients * self.out > MOST_LINKS:
            raise ConfigError(
                f"RandomPush(out={self.out}) with {clients:,} clients draws {clients * self.out:,} links out of "
                f"{clients**2:.1e} in every round; at most {MOST:,} clients and {MOST_LINKS:,} links are possible. Use "
                "OnePeerExponential, which draws no links."
            )

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W of this round, where column j has the shares that client j sends."""
        key_N = streams.key(self.seed, "push", round, torch.arange(clients))
        drawn = lambda key: torch.topk(streams.bits(key, clients - 1), self.out, sorted=False).indices
        steps = 1 + torch.cat([drawn(key) for key in key_N.split(max(1, DRAWN // clients))])
        from_E = np.repeat(np.arange(clients), self.out + 1)
        to_E = np.concatenate([np.zeros((clients, 1), np.int64), steps.numpy()], 1).reshape(-1)
        share_E = np.full(len(from_E), 1 / (self.out + 1))
        return csr_array((share_E, ((from_E + to_E) % clients, from_E)), (clients, clients))
