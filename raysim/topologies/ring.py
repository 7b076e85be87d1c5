"""Rings, where clients communicate with the next ones on a circle."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scipy.sparse import csr_array

from raysim._core.interfaces import Topology
from raysim.topologies.weights import circulant_mixing_matrix, kept


@dataclass(frozen=True)
class Ring(Topology):
    """Clients on a circle communicate with both neighbours.

    w_ii = w_i,i+1 = w_i,i-1 = 1/3 (two clients: 1/2 each). The spectral gap decreases with 1/n²: β = (1 + 2
    cos(2π/n)) / 3 for n ≥ 3.

    Paper: Lian, Zhang, Zhang, Hsieh, Zhang, Liu, Can Decentralized Algorithms Outperform Centralized Algorithms? A
    Case Study for Decentralized Parallel Stochastic Gradient Descent, 2017, https://arxiv.org/abs/1705.09056; weights
    as in BlueFog.
    """

    drawn_as: ClassVar[str] = "circle"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _ring_mixing_matrix(clients)


@dataclass(frozen=True)
class OneSidedRing(Topology):
    """Clients on a circle send to the next one only: w_ii = w_i,i-1 = 1/2.

    W is not symmetric, but doubly stochastic. It needs half the messages of a ring, and β = cos(π/n).

    Paper: none known; it is the one-directional ring of BlueFog.
    """

    drawn_as: ClassVar[str] = "circle"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _one_sided_mixing_matrix(clients)


@kept(8)
def _ring_mixing_matrix(clients: int) -> csr_array:
    return circulant_mixing_matrix(clients, (-1, 0, 1))


@kept(8)
def _one_sided_mixing_matrix(clients: int) -> csr_array:
    return circulant_mixing_matrix(clients, (0, 1))
