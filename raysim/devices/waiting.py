"""Waiting policies: a server waits for all clients, the first to arrive, or those that meet a deadline."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from raysim._core.plugin import ConfigError, Count
from raysim._exchange.clock.base_classes import SECOND, Seconds, Waiting


@dataclass(frozen=True)
class Barrier(Waiting):
    """The server waits for all clients of the round except those that are lost.

    Paper: none; synchronous rules assume it.
    """

    def counted(
        self, end_C: np.ndarray, lost_C: np.ndarray, ids_C: np.ndarray, begin: int
    ) -> tuple[np.ndarray, int]:
        """All clients that are not lost; the round ends with the last one."""
        return ~lost_C, int(end_C.max())


@dataclass(frozen=True)
class FirstOf(Waiting):
    """Over-selection: the first ``count`` clients of a larger cohort are counted, and the others' work is discarded.

    Paper: Bonawitz and others, Towards Federated Learning at Scale: System Design, 2019,
    https://arxiv.org/abs/1902.01046 (which selects 1.3 times as many clients as it needs).

    Args:
        count: number of clients that are counted.
    """

    example_fields = ({"count": 3},)

    count: Count

    def fit(self, cohort: int) -> None:
        """Refuse a count above the size of the cohort."""
        if self.count > cohort:
            raise ConfigError(
                f"FirstOf.count is {self.count}, but only {cohort} clients begin a round. Use a larger cohort, such as "
                f"{round(1.3 * self.count)}, or a smaller count."
            )

    def most(self, cohort: int) -> int:
        """At most ``count`` clients."""
        return self.count

    def counted(
        self, end_C: np.ndarray, lost_C: np.ndarray, ids_C: np.ndarray, begin: int
    ) -> tuple[np.ndarray, int]:
        """The first clients, ties by number. If too many are lost, all that are not."""
        order = np.lexsort((ids_C, end_C, lost_C))[: self.count]
        counted_C = np.zeros(len(end_C), bool)
        counted_C[order] = True
        enough = not lost_C[order].any()
        return counted_C & ~lost_C, int(end_C[order].max() if enough else end_C.max())


@dataclass(frozen=True)
class Deadline(Waiting):
    """Late clients are not counted: a round lasts at most ``seconds``, and is skipped if too few arrive in time.

    Paper: Nishio, Yonetani, Client Selection for Federated Learning with Heterogeneous Resources in Mobile Edge, 2019,
    https://arxiv.org/abs/1804.08333; skipped rounds as in Bonawitz and others, 2019, https://arxiv.org/abs/1902.01046.

    Args:
        seconds: longest time that the server waits.
        at_least: number of clients that a round needs. With fewer, the model does not change. Those that arrived in
            time are not late, and their bits count, in ``bits_up`` and in the metric ``skipped_bits``.
    """

    example_fields = ({"seconds": 60.0},)
    ends: ClassVar[bool] = True

    seconds: Seconds
    at_least: Count = 1

    def fit(self, cohort: int) -> None:
        """Refuse a number above the size of the cohort."""
        if self.at_least > cohort:
            raise ConfigError(
                f"Deadline.at_least is {self.at_least}, but only {cohort} clients begin a round. Use at most {cohort}."
            )

    def counted(
        self, end_C: np.ndarray, lost_C: np.ndarray, ids_C: np.ndarray, begin: int
    ) -> tuple[np.ndarray, int]:
        """Clients whose messages arrive by the deadline, unless there are too few."""
        deadline = begin + round(self.seconds * SECOND)
        counted_C = ~lost_C & (end_C <= deadline)
        if counted_C.sum() < self.at_least:
            counted_C[:] = False
        return counted_C, min(deadline, int(end_C.max()))
