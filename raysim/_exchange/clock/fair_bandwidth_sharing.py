"""A link that messages share fairly (max-min): all get the same rate, except those whose own link allows less.

Rates, times and amounts are Python integers, so nothing is lost between events, and a link that is rebuilt from the
unsent part of its messages continues exactly. An event takes O(log n) for n messages, and as much again for each
distinct own rate that the fair share crosses.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from raysim._exchange.clock.base_classes import SECOND

TICKS = 1 << 20
"""The link's units of time in a nanosecond."""
FOREVER = 1 << 200
"""A time, in ticks, that is never reached."""


class Transfer(NamedTuple):
    """A message on a link.

    Args:
        key: tells it from the link's other messages.
        begin: when it enters the link, in ticks.
        until: when it is cut off.
        rate: the most that it can be given; amounts are rates times ticks.
        alone: ticks that it takes at this rate.
        rest: the amount that is still to be sent; in flight, the progress of its group at which it ends.
        flying: whether it has entered the link.
    """

    key: int
    begin: int
    until: int
    rate: int
    alone: int
    rest: int
    flying: bool = False


@dataclass
class _RateGroup:
    """The messages in flight that have one own rate. They all progress equally.

    Args:
        heap: (progress at which it ends, message), with messages that are gone.
        number: messages in flight.
        entry: its current entry in a heap of ends.
    """

    heap: list[tuple[int, Transfer]] = field(default_factory=list)
    number: int = 0
    entry: tuple[int, int] | None = None


class LinkState(NamedTuple):
    """A link at one time.

    Args:
        now: the time, in ticks.
        served: what a message would have sent that had the fair share all the time.
        messages: by key.
        offsets: for each own rate, whether it is within the fair share, and its group's progress less that of its pace.
    """

    now: int
    served: int
    messages: dict[int, Transfer]
    offsets: dict[int, tuple[bool, int]]

    def remaining_transfers(self) -> list[Transfer]:
        """The messages with what is left of them, as if they had not entered the link."""

        def left(message: Transfer) -> Transfer:
            limited, offset = self.offsets[message.rate]
            progress = offset + (message.rate * self.now if limited else self.served)
            return Transfer(*message[:5], message.rest - progress)

        return sorted(left(message) if message.flying else message for message in self.messages.values())


class SharedLink:
    """The messages that are on a link or will be, from event to event.

    Args:
        rate: bits per second of all messages together.
        now: the time, in ticks.
        unsent: messages of an earlier link (``LinkState.unsent``).
    """

    def __init__(self, rate: float, now: int = 0, unsent: Iterable[Transfer] = ()) -> None:
        self._most, self._capacity, self.now, self._served = rate, _to_fixed_point(rate), now, 0
        self._messages: dict[int, Transfer] = {}
        self._begins: list[tuple[int, int, Transfer]] = []  # heaps, with messages that are gone
        self._cuts: list[tuple[int, int]] = []
        self._groups: dict[int, _RateGroup] = {}
        self._offsets: dict[int, tuple[bool, int]] = {}
        # Own rates in increasing order. The first ``_limited`` of them are within the fair share.
        self._rates: list[int] = []
        self._limited = self._used = self._sharing = 0  # and their sum over messages, and all other messages
        # Heaps of each group's next end: by what is served for those that share, by time for the others.
        self._ends: tuple[list[tuple[int, int]], list[tuple[int, int]]] = [], []
        self._next: int | None = None
        for message in unsent:
            self._plan(message)

    @property
    def state(self) -> LinkState:
        """A copy of the link's state."""
        return LinkState(self.now, self._served, self._messages.copy(), self._offsets.copy())

    def alone(self, bits: float, rate: float) -> int:
        """Ticks that a message takes on the empty link, if its own link has this rate."""
        return -(-_to_fixed_point(bits) * SECOND * TICKS // _to_fixed_point(min(rate, self._most)))

    def add(self, key: int, begin: int, bits: float, rate: float, until: int = FOREVER) -> None:
        """Add a message that enters the link at ``begin``, with at most ``rate`` bits per second, until it is cut."""
        own, amount = _to_fixed_point(min(rate, self._most)), _to_fixed_point(bits) * SECOND * TICKS
        self._plan(Transfer(key, max(begin, self.now), until, own, -(-amount // own), amount))

    def _plan(self, message: Transfer) -> None:
        self._messages[message.key], self._next = message, None
        heapq.heappush(self._begins, (message.begin, message.rate, message))
        if message.until < FOREVER:
            heapq.heappush(self._cuts, (message.until, message.key))

    # ---- events ----------------------------------------------------------------------------------------------

    @property
    def next(self) -> int:
        """When a message next enters the link, ends or is cut off; ``FOREVER`` if there is none."""
        if self._next is None:
            begins, cuts, messages = self._begins, self._cuts, self._messages
            while begins and messages.get(begins[0][2].key) is not begins[0][2]:
                heapq.heappop(begins)
            while cuts and (cuts[0][1] not in messages or messages[cuts[0][1]].until != cuts[0][0]):
                heapq.heappop(cuts)
            times = [heap[0][0] for heap in (begins, cuts, self._pruned_completion_heap(True)) if heap]
            if ends := self._pruned_completion_heap(False):
                times.append(self.now - (self._served - ends[0][0]) // self._fair_share_rate)
            self._next = max(self.now, min(times, default=FOREVER))
        return self._next

    def advance(self) -> list[tuple[int, int]]:
        """Go to the next event. Return the messages that leave the link, with the ticks that each lost to others."""
        at, self._next, left = self.next, None, []
        self._served += self._fair_share_rate * (at - self.now) if self._sharing else 0
        self.now = at
        for limited, reached in ((True, at), (False, self._served)):
            while (ends := self._pruned_completion_heap(limited)) and ends[0][0] <= reached:
                left.append(self._remove_transfer(self._groups[ends[0][1]].heap[0][1]))
        while self._cuts and self._cuts[0][0] <= at:
            until, key = heapq.heappop(self._cuts)
            if key in self._messages and self._messages[key].until == until:
                left.append(self._remove_transfer(self._messages[key]))
        while self._begins and self._begins[0][0] <= at:
            message = heapq.heappop(self._begins)[2]
            if self._messages.get(message.key) is message:
                self._start_transfer(message)
        self._rebalance_rate_groups()
        return left

    def _start_transfer(self, message: Transfer) -> None:
        rate = message.rate
        if rate not in self._groups:
            place = bisect_left(self._rates, rate)
            self._rates.insert(place, rate)
            self._groups[rate], self._offsets[rate] = _RateGroup(), (place < self._limited, 0)
            self._limited += place < self._limited
        message = Transfer(*message[:5], message.rest + self._group_progress(rate), True)
        self._messages[message.key] = message
        heapq.heappush(self._groups[rate].heap, (message.rest, message))
        self._adjust_transfer_count(rate, 1)
        self._schedule_group_completion(rate)

    def _remove_transfer(self, message: Transfer) -> tuple[int, int]:
        """Take a message off the link; return its key, and its delay if any rest of it were sent at its own rate."""
        del self._messages[message.key]
        if not message.flying:
            return message.key, 0
        rate, group = message.rate, self._groups[message.rate]
        end = self.now - min(0, self._group_progress(rate) - message.rest) // rate
        self._adjust_transfer_count(rate, -1)
        if group.number:
            while self._messages.get(group.heap[0][1].key) is not group.heap[0][1]:
                heapq.heappop(group.heap)
            self._schedule_group_completion(rate)
        else:
            del self._groups[rate], self._rates[bisect_left(self._rates, rate)]
            self._limited -= self._offsets.pop(rate)[0]
        return message.key, end - message.begin - message.alone

    # ---- rates -----------------------------------------------------------------------------------------------

    @property
    def _fair_share_rate(self) -> int:
        """The rate of each message whose own link would allow more."""
        return max(1, (self._capacity - self._used) // self._sharing)

    def _group_progress(self, rate: int) -> int:
        limited, offset = self._offsets[rate]
        return offset + (rate * self.now if limited else self._served)

    def _adjust_transfer_count(self, rate: int, more: int) -> None:
        self._groups[rate].number += more
        if self._offsets[rate][0]:
            self._used += more * rate
        else:
            self._sharing += more

    def _rebalance_rate_groups(self) -> None:
        """Move the border between the groups that their own rate limits and those that share what these leave."""
        rates = self._rates
        while self._limited and rates[self._limited - 1] * self._sharing + self._used > self._capacity:
            self._limited -= 1
            self._set_group_rate_limited(rates[self._limited], False)
        while self._sharing and rates[self._limited] * self._sharing + self._used <= self._capacity:
            self._set_group_rate_limited(rates[self._limited], True)
            self._limited += 1

    def _set_group_rate_limited(self, rate: int, limited: bool) -> None:
        number = self._groups[rate].number
        self._adjust_transfer_count(rate, -number)
        self._offsets[rate] = (
            limited,
            self._group_progress(rate) - (rate * self.now if limited else self._served),
        )
        self._adjust_transfer_count(rate, number)
        self._schedule_group_completion(rate)

    def _schedule_group_completion(self, rate: int) -> None:
        """Note when the first message of a group ends."""
        (limited, offset), group = self._offsets[rate], self._groups[rate]
        amount, ends = group.heap[0][0] - offset, self._ends[limited]
        group.entry = -(-amount // rate) if limited else amount, rate
        heapq.heappush(ends, group.entry)
        if len(ends) > 4 * len(self._groups) + 64:
            ends[:] = sorted(entry for entry in ends if self._is_heap_entry_current(entry))

    def _is_heap_entry_current(self, entry: tuple[int, int]) -> bool:
        return entry[1] in self._groups and self._groups[entry[1]].entry is entry

    def _pruned_completion_heap(self, limited: bool) -> list[tuple[int, int]]:
        """A heap of ends, whose first entry is not out of date."""
        ends = self._ends[limited]
        while ends and not self._is_heap_entry_current(ends[0]):
            heapq.heappop(ends)
        return ends


def _to_fixed_point(number: float) -> int:
    """Return bits, or bits per second, as a positive fixed-point integer with 64 fractional bits."""
    above, below = float(number).as_integer_ratio()
    return max(1, (above << 64) // below)
