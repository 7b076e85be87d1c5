"""Exponential graphs: neighbours at distances 1, 2, 4, 8, ..., all at once or one per round."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scipy.sparse import csr_array

from raysim._core.interfaces import Topology
from raysim.topologies.weights import circulant_mixing_matrix, kept


@dataclass(frozen=True)
class StaticExponential(Topology):
    """Each client i sends to i + 1, i + 2, i + 4, ...: all powers of two below n, with equal weights.

    w = 1 / (τ + 1) with τ = ⌈log2 n⌉ neighbours and the client itself. W is not symmetric, but doubly stochastic. β =
    1 - 2 / (τ + 1) for even n, so the gap decreases only with 1 / log n.

    Paper: Ying, Yuan, Chen, Hu, Pan, Yin, Exponential Graph is Provably Efficient for Decentralized Deep Training,
    2021, https://arxiv.org/abs/2110.13363; weights as in BlueFog.
    """

    drawn_as: ClassVar[str] = "circle"

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        return _static_mixing_matrix(clients)


@dataclass(frozen=True)
class OnePeerExponential(Topology):
    """Each client sends to one other client per round, at distances 1, 2, 4, ... in turn.

    In round k client i sends to i + 2^(k mod τ), τ = ⌈log2 n⌉: W = (I + P) / 2 with that shift P. If n is a power of
    two, the product over τ rounds is exactly the average, 11ᵀ/n.

    Paper: Ying, Yuan, Chen, Hu, Pan, Yin, Exponential Graph is Provably Efficient for Decentralized Deep Training,
    2021, https://arxiv.org/abs/2110.13363; first in Assran, Loizou, Ballas, Rabbat, Stochastic Gradient Push for
    Distributed Deep Learning, 2019, https://arxiv.org/abs/1811.10792.
    """

    varies: ClassVar[bool] = True
    drawn_as: ClassVar[str] = "circle"

    def period(self, clients: int) -> int:
        """Return the number of rounds after which the matrices repeat."""
        return max(1, _ceil_log2(clients))

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W of this round."""
        return _one_peer_mixing_matrix(clients, 2 ** (round % self.period(clients)))


def _ceil_log2(clients: int) -> int:
    """Return ⌈log2 n⌉, the number of powers of two below n."""
    return (clients - 1).bit_length()


@kept(8)
def _static_mixing_matrix(clients: int) -> csr_array:
    return circulant_mixing_matrix(clients, [0, *(2**j for j in range(_ceil_log2(clients)))])


@kept(64)
def _one_peer_mixing_matrix(clients: int, shift: int) -> csr_array:
    return circulant_mixing_matrix(clients, (0, shift))
