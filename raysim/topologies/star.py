"""A star, where all clients communicate with the one in the middle."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from scipy.sparse import csr_array

from raysim._core.interfaces import Topology
from raysim.topologies.weights import kept, metropolis_mixing_matrix


@dataclass(frozen=True)
class Star(Topology):
    """Client 0 communicates with all others, which communicate only with it.

    w_0j = w_j0 = w_00 = 1/n and w_jj = 1 - 1/n are the Metropolis weights. β = 1 - 1/n, so a star mixes slowly
    although any two clients are at most two hops apart.

    Paper: none known; weights as in BlueFog.
    """

    drawn_as: ClassVar[str] = "star"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _star_mixing_matrix(clients)


@kept(8)
def _star_mixing_matrix(clients: int) -> csr_array:
    return metropolis_mixing_matrix(clients, np.zeros(clients, np.int64), np.arange(clients))
