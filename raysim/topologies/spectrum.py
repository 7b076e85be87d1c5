"""The mixing rate of a topology: β = ||W - 11ᵀ/n||_2 and the spectral gap 1 - β.

One round of mixing multiplies the distance of clients' models from their mean by at most β. β is the second largest
singular value of W; for symmetric W this is the second largest modulus of an eigenvalue.
"""

from __future__ import annotations

import math

import numpy as np
from scipy.sparse import csr_array

from raysim._core import streams
from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError

DENSE = 2000
"""The largest number of clients for which β is computed from a dense matrix."""


def beta(topology: Topology, clients: int, round: int = 0) -> float:
    """Return β = ||W - 11ᵀ/n||_2; if W varies, that of the product over one period from ``round`` on.

    Args:
        topology: the topology to measure.
        clients: the number of clients n.
        round: the first round.

    Returns:
        A number between 0 (one period of mixing is exact averaging) and 1 (no consensus), per period and not per
        round.
    """
    topology.fit(clients)
    matrices = [topology.mixing(clients, round + k) for k in range(period(topology, clients))]
    return min(
        1.0,
        _mixing_rate_dense(matrices, clients)
        if clients <= DENSE
        else _mixing_rate_lanczos(matrices, clients),
    )


def spectral_gap(topology: Topology, clients: int, round: int = 0) -> float:
    """Return 1 - β; if W varies, over one period."""
    return 1 - beta(topology, clients, round)


def period(topology: Topology, clients: int) -> int:
    """Return the number of rounds after which the matrices repeat."""
    if not topology.varies:
        return 1
    own = getattr(topology, "period", None)
    if own is None:
        raise ConfigError(
            f"{type(topology).__name__} varies between rounds but has no method period(clients), which returns the "
            "number of rounds after which it repeats. The spectral gap needs it."
        )
    return own(clients)


def _mixing_rate_dense(matrices: list[csr_array], n: int) -> float:
    product = np.eye(n)
    for W in matrices:
        product = W @ product
    return float(np.linalg.norm(product - 1 / n, 2))


def _mixing_rate_lanczos(matrices: list[csr_array], n: int) -> float:
    """Return the largest singular value of W - 11ᵀ/n by Lanczos iteration on AᵀA, from a fixed start."""

    def gram(x: np.ndarray) -> np.ndarray:
        x = x.ravel() - x.mean()
        for W in matrices:
            x = W @ x
        for W in reversed(matrices):
            x = W.T @ x
        return x - x.mean()

    start = streams.normal(streams.key(0, "spectrum"), n).numpy().astype(np.float64)
    left = np.linalg.norm(gram(start)) / np.linalg.norm(start)
    if left < 1e-13:  # A is 0 up to rounding
        return 0.0
    from scipy.sparse.linalg import LinearOperator, eigsh  # imported late, because it is slow

    operator = LinearOperator((n, n), matvec=gram, dtype=np.float64)  # type: ignore[call-arg]
    value = eigsh(operator, k=1, v0=start, ncv=min(n, 80), return_eigenvectors=False)
    return math.sqrt(max(float(value[0]), 0.0))
