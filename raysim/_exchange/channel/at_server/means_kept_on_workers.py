"""Means of clients' models whose partial sums stay on the workers until the server reads them.

Under gossip the global model is only there to be measured. Workers still add their clients' rows in every round, since
mixing overwrites them, but keep the sums. So a mean that a checkpoint or the end of a run turns out to need has the
bits that it would have had at once.
"""

from __future__ import annotations

import functools
import itertools
import weakref
from collections.abc import Callable
from dataclasses import replace

from torch import Tensor

from raysim._core.server_state import Deferred
from raysim._exchange.channel.requests_and_replies import (
    Exchange,
    HoldSumsRequest,
    Partial,
    WorkerGroup,
    run_uncounted_exchange,
)

SURELY_FINITE = 1e38
"""A bound on magnitudes below which no rounding leads to float32's largest number, 3.4e38."""


class WorkerHeldSums:
    """The server's list of the sums that workers hold. They drop those to which nothing refers any more.

    Args:
        worker_group: the workers.
    """

    def __init__(self, worker_group: WorkerGroup) -> None:
        self._worker_group = worker_group
        self._tickets = itertools.count()
        self._wanted: weakref.WeakValueDictionary[int, Deferred] = weakref.WeakValueDictionary()

    def mean(self, request: Exchange, run: Callable[[Exchange], Partial]) -> Tensor | Deferred:
        """Run a request for one mean, and leave that on the workers unless it may have diverged."""
        ticket = next(self._tickets)
        reply = run(replace(request, hold=HoldSumsRequest(ticket, tuple(self._wanted))))
        collect = Exchange(request.function, (), request.plan, measure=True, collect=ticket)
        mean = Deferred(functools.partial(self._fetch_sum_from_workers, collect), reply.width)
        self._wanted[ticket] = mean
        return mean if reply.bound < SURELY_FINITE else mean.read()

    def _fetch_sum_from_workers(self, request: Exchange) -> Tensor:
        return run_uncounted_exchange(self._worker_group, request).parts[0]
