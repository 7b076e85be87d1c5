"""The complete graph."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
from scipy.sparse import csr_array

from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError
from raysim.topologies.weights import kept

MOST = 5000
"""The largest number of clients, whose n² weights take 0.4 GB."""


@dataclass(frozen=True)
class Complete(Topology):
    """All clients communicate with each other: w_ij = 1/n, so one round of mixing is the exact average.

    A round costs n (n - 1) messages. It serves for comparisons; the rule Averaging reaches the same models with 2 n
    messages.

    Paper: none. W = 11ᵀ/n is the definition of averaging.
    """

    drawn_as: ClassVar[str] = "circle"

    def fit(self, clients: int) -> None:
        """Refuse matrices that would fill the memory."""
        if clients > MOST:
            raise ConfigError(
                f"Complete with {clients} clients has {clients**2:.1e} weights; the limit is {MOST} clients. Use "
                "the rule Averaging, which does the same with a server, or StaticExponential."
            )

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        self.fit(clients)
        return _complete_mixing_matrix(clients)


@kept(1)
def _complete_mixing_matrix(clients: int) -> csr_array:
    column = np.tile(np.arange(clients, dtype=np.int32), clients)
    start = np.arange(clients + 1, dtype=np.int32) * clients
    return csr_array((np.full(clients**2, 1 / clients), column, start), shape=(clients, clients))
