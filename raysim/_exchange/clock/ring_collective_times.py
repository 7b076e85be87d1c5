"""The time and traffic of messages that M workers on a ring exchange without a server.

Workers follow each other by id. Each sends to the next, all at the same time, so the slowest link sets the pace.
Formulas: Thakur, Rabenseifner, Gropp, Optimization of Collective Communication Operations in MPICH, 2005.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from raysim._exchange.clock.client_times import ClientTimes


class CollectiveCost(NamedTuple):
    """An exchange on the ring.

    Args:
        hops: messages that follow each other on every link.
        bits: length of the longest of them.
        sent_C: bits that each worker sends in all, in the order of the cohort.
    """

    hops: int
    bits: float
    sent_C: np.ndarray

    def seconds(self, times: ClientTimes, ids_C: np.ndarray) -> float:
        """Return its duration from the moment at which all workers are ready."""
        ring_C = np.sort(ids_C)
        rate_C = np.minimum(times.up_N[ring_C], times.down_N[np.roll(ring_C, -1)]).astype(float)
        return self.hops * float((times.latency_N[ring_C] + self.bits / rate_C).max())


def ring_all_reduce_cost(bits: float, workers: int) -> CollectiveCost:
    """Return the sum of dense rows of S bits: 2 (M - 1) hops of S / M bits."""
    hops = 2 * (workers - 1)
    return CollectiveCost(hops, bits / workers, np.full(workers, hops * bits / workers))


def ring_all_gather_cost(bits_C: np.ndarray, ids_C: np.ndarray) -> CollectiveCost:
    """Return the exchange in which all receive all messages: M - 1 hops, each as long as the longest message."""
    order = np.argsort(ids_C)
    sent_C = np.empty(len(ids_C))
    sent_C[order] = bits_C.sum() - np.roll(bits_C[order], -1)  # all but the next worker's own
    return CollectiveCost(len(ids_C) - 1, float(bits_C.max()), sent_C)
