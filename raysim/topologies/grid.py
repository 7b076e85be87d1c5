"""Grids, where clients communicate with those next to them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from scipy.sparse import csr_array

from raysim._core.interfaces import Topology
from raysim.topologies.weights import kept, metropolis_mixing_matrix


@dataclass(frozen=True)
class Grid(Topology):
    """Clients on a rectangle without wrap-around, with Metropolis weights.

    The sides are the two factors of n closest to each other (a prime number of clients forms a line). Client numbers
    are row · columns + column. w_ij = 1 / max(d_i, d_j) for neighbours, where the degrees include the client itself;
    w_ii = 1 - Σ_j w_ij.

    Paper: Chen, Yuan, Zhang, Pan, Xu, Yin, Accelerating Gossip SGD with Periodic Global Averaging, 2021,
    https://arxiv.org/abs/2105.09080; weights as in BlueFog's MeshGrid2DGraph.
    """

    drawn_as: ClassVar[str] = "grid"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _grid_mixing_matrix(clients)


@dataclass(frozen=True)
class Torus(Topology):
    """Clients on a rectangle with wrap-around: every client has four neighbours, w = 1/5 each.

    The sides are the two factors of n closest to each other. On a side of length 1 or 2 both neighbours are the same
    client, which counts once; all weights are Metropolis weights.

    Paper: none known. The grid with wrap-around is common in gossip experiments, such as Koloskova, Stich, Jaggi,
    Decentralized Stochastic Optimization and Gossip Algorithms with Compressed Communication, 2019,
    https://arxiv.org/abs/1902.00340.
    """

    drawn_as: ClassVar[str] = "torus"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _torus_mixing_matrix(clients)


def grid_dimensions(clients: int) -> tuple[int, int]:
    """Return rows and columns: the two factors closest to each other, rows ≤ columns."""
    rows = next(r for r in range(math.isqrt(clients), 0, -1) if clients % r == 0)
    return rows, clients // rows


@kept(8)
def _grid_mixing_matrix(clients: int) -> csr_array:
    id_RC = np.arange(clients).reshape(grid_dimensions(clients))
    a = [id_RC[:, :-1], id_RC[:-1]]
    b = [id_RC[:, 1:], id_RC[1:]]
    return metropolis_mixing_matrix(clients, _concat_flat(a), _concat_flat(b))


@kept(8)
def _torus_mixing_matrix(clients: int) -> csr_array:
    id_RC = np.arange(clients).reshape(grid_dimensions(clients))
    beside = np.roll(id_RC, -1, axis=1)
    below = np.roll(id_RC, -1, axis=0)
    return metropolis_mixing_matrix(clients, _concat_flat([id_RC, id_RC]), _concat_flat([beside, below]))


def _concat_flat(parts: list[np.ndarray]) -> np.ndarray:
    return np.concatenate([part.ravel() for part in parts])
