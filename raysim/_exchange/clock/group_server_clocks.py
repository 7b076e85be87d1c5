"""Simulated time at the servers of groups, between their clients and the server at the top."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from raysim._exchange.clock.client_times import to_nanoseconds


class GroupServerLink(NamedTuple):
    """The link of each group's server to the top.

    Args:
        up: bits per second that it sends; None if messages take only the latency.
        down: the same for what it receives.
        latency: seconds that each message takes in addition.
    """

    up: float | None = None
    down: float | None = None
    latency: float = 0.0

    def upload_time(self, bits_K: np.ndarray) -> np.ndarray:
        """Return the duration of messages to the top in nanoseconds, [K]."""
        return to_nanoseconds(bits_K / (self.up or np.inf) + self.latency)

    def download_time(self, bits: float) -> int:
        """Return the duration of a message from the top in nanoseconds."""
        return int(to_nanoseconds(np.array(bits / (self.down or np.inf) + self.latency)))


class GroupClocks:
    """When each group's server has heard from all of its clients.

    Args:
        group_C: the group of each client of the cohort.
        done_G: when each group's server begins the round, in nanoseconds.
        apart: whether a group goes on without waiting for the others.
    """

    def __init__(self, group_C: np.ndarray, done_G: np.ndarray, apart: bool) -> None:
        self.group_C, self.done_G, self.apart = group_C, done_G.copy(), apart

    @property
    def server_done_time_C(self) -> np.ndarray:
        """The time at each client's server, [C]."""
        return self.done_G[self.group_C]

    def heard(self, arrival_C: np.ndarray) -> None:
        """Let the servers wait for their clients' messages."""
        np.maximum.at(self.done_G, self.group_C, arrival_C)

    def members(self) -> Iterator[np.ndarray]:
        """Yield the positions of each group's clients in the cohort."""
        order = np.argsort(self.group_C, kind="stable")
        yield from np.split(order, np.flatnonzero(np.diff(self.group_C[order])) + 1)
