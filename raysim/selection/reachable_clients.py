"""Which clients a round can reach, and random draws among them.

Draws first try a few random clients, so that their cost does not grow with the number of clients unless most are away.
"""

from __future__ import annotations

import functools

import numpy as np
from torch import Tensor

from raysim._clients.round_plan import Shards, cohort_ids
from raysim._core import streams
from raysim._exchange.clock.base_classes import NEVER, SECOND, NoMoreRounds
from raysim._exchange.clock.client_times import ClientTimes

TRIES = 8  # clients drawn for each that is needed, before all are looked at


class Reach:
    """The eligible clients that are online. If these are fewer than a cohort, the next to arrive fill it up.

    Args:
        seed: the experiment's seed.
        round: the round.
        shards: the clients' examples.
        cohort: clients per round.
        times: the devices; None without simulated time.
        now: when the round begins, in nanoseconds.
        eligible_N: who may still take part, bool; None for all.
    """

    def __init__(
        self,
        seed: int,
        round: int,
        shards: Shards,
        cohort: int,
        times: ClientTimes | None = None,
        now: int = 0,
        eligible_N: np.ndarray | None = None,
    ) -> None:
        self.seed, self.round, self.shards, self.cohort = seed, round, shards, cohort
        self.times, self.now, self.eligible_N, self.total = times, now, eligible_N, shards.number
        self.everyone = eligible_N is None and not (times and times.devices.availability)
        self._missed: list[np.ndarray] = []  # clients that were asked for in vain

    def has(self, ids_C: np.ndarray) -> np.ndarray:
        """Return whether each of these clients can be chosen, [C] bool."""
        there_C = self._next(ids_C) == self.now
        return there_C if there_C.all() or self._quick_cohort is not None else self.available_N[ids_C]

    def among(self, ids_C: np.ndarray) -> np.ndarray:
        """Return those of these clients that can be chosen."""
        there_C = self.has(ids_C)
        self._missed.append(ids_C[~there_C])
        return ids_C[there_C]

    def arrival(self) -> int:
        """Return when the next client that ``among`` has missed comes online (any, if it was not used); 0 for never."""
        if self.everyone:
            return 0
        next_C = self._next(np.concatenate(self._missed)) if self._missed else self._next_N
        next_C = next_C[(next_C > self.now) & (next_C < NEVER)]
        return int(next_C.min()) if len(next_C) else 0

    @functools.cached_property
    def available_N(self) -> np.ndarray:
        """Whether each client can be chosen."""
        there_N = self._next_N == self.now
        if there_N.sum() < self.cohort:
            there_N[self._first] = True
        return there_N

    def uniform(self) -> np.ndarray:
        """Return a cohort in which each available client is equally likely to be, by increasing number."""
        if self.everyone:
            return cohort_ids(self.seed, self.round, self.total, self.cohort)
        return np.sort(self._first if self._quick_cohort is None else self._quick_cohort)

    def by_size(self, key: Tensor, number: int, repeats: bool) -> np.ndarray:
        """Draw available clients one after the other, each as the owner of a random example.

        Args:
            key: a random key.
            number: how many.
            repeats: whether a client can be drawn again.
        """
        shards = self.shards
        start_N = np.arange(shards.number + 1) if shards.sharing else shards.start_N  # shares are equal
        example = start_N[0] + streams.integers(key, int(start_N[-1] - start_N[0]), TRIES * number).numpy()
        drawn = start_N.searchsorted(example, "right") - 1
        drawn = drawn if repeats else _distinct(drawn)
        drawn = drawn[self.has(drawn)][:number]
        if len(drawn) == number:
            return drawn
        weight_N, key, missing = (
            self.shards.sizes_N * self.available_N,
            streams.key(key, 1),
            number - len(drawn),
        )
        if repeats:
            example = streams.integers(key, int(weight_N.sum()), missing).numpy()
            return np.r_[drawn, weight_N.cumsum().searchsorted(example, "right")]
        weight_N[drawn] = 0
        return np.r_[drawn, by_weight(key, weight_N, missing)]

    def _next(self, ids_C: np.ndarray) -> np.ndarray:
        """Return the time from which each client can take part, [C]."""
        next_C = self.times.next(ids_C, self.now) if self.times else np.full(len(ids_C), self.now)
        return next_C if self.eligible_N is None else np.where(self.eligible_N[ids_C], next_C, NEVER)

    @functools.cached_property
    def _next_N(self) -> np.ndarray:
        return self._next(np.arange(self.total))

    @functools.cached_property
    def _quick_cohort(self) -> np.ndarray | None:
        """A cohort of online clients, found by a few random draws; None if these do not find one."""
        if TRIES * self.cohort >= self.total:
            return None
        key = streams.key(self.seed, self.round, "cohort")
        drawn = _distinct(streams.integers(key, self.total, TRIES * self.cohort).numpy())
        drawn = drawn[self._next(drawn) == self.now][: self.cohort]
        return drawn if len(drawn) == self.cohort else None

    @functools.cached_property
    def _first(self) -> np.ndarray:
        """The cohort that is there first, with ties broken at random.

        Raises:
            NoMoreRounds: no client is available, now or later.
        """
        order_N = streams.bits(streams.key(self.seed, self.round, "cohort"), self.total).numpy()
        first = np.lexsort((order_N, self._next_N))[: self.cohort]
        first = first[self._next_N[first] < NEVER]
        if not len(first):
            who = "no client" if self.eligible_N is None else "no client that may still take part"
            raise none_left(who, self.now, self.round)
        return first


def none_left(who: str, now: int, round: int) -> NoMoreRounds:
    """Return the error that ends a run whose clients have all gone offline for good."""
    return NoMoreRounds(
        f"After {now / SECOND:g} s of simulated time {who} will be available again: the run ends after round {round}. "
        "See Devices.availability."
    )


def by_weight(key: Tensor, weight_N: np.ndarray, number: int) -> np.ndarray:
    """Draw positions one after the other without repeats, each in proportion to its weight, and none of weight 0.

    This is the order in which exponential clocks ring whose rates are the weights.
    """
    able = np.flatnonzero(weight_N > 0)
    rings = np.log(-np.log(_open_uniform(key, len(weight_N))[able])) - np.log(
        weight_N[able].astype(np.float64)
    )
    first = np.argpartition(rings, number)[:number] if number < len(able) else np.arange(len(able))
    return able[first[np.argsort(rings[first], kind="stable")]]


def _open_uniform(key: Tensor, number: int) -> np.ndarray:
    """Return uniform float64 strictly between 0 and 1. ``streams.uniform`` is too coarse for rare events."""
    return ((streams.bits(key, number).numpy().view(np.uint64) >> np.uint64(12)) + 0.5) * 2.0**-52


def _distinct(drawn: np.ndarray) -> np.ndarray:
    """Return the first of each value, in their order."""
    return drawn[np.sort(np.unique(drawn, return_index=True)[1])]
