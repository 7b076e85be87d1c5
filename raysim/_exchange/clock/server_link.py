"""The server's link in each direction, which all messages in flight share fairly (see ``fair_bandwidth_sharing.py``).

The link is at the server: a download passes it before its latency, and an upload after. A message that is cut off,
because its client leaves, frees its share. While the link is not overloaded, no message is delayed.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterator

import numpy as np
import torch
from torch import Tensor

from raysim._core.plugin import ConfigError
from raysim._exchange.clock.base_classes import LONGEST, NEVER, SECOND
from raysim._exchange.clock.client_times import ClientTimes, duration_too_long_message
from raysim._exchange.clock.fair_bandwidth_sharing import FOREVER, TICKS, LinkState, SharedLink, Transfer

Upload = tuple[int, float, float, int]
"""What follows a download: the task's end without delays, the upload's bits and own rate, and when it is cut off."""


def contention_delays(
    rate: float,
    at_C: np.ndarray,
    after_C: np.ndarray,
    bits_C: np.ndarray,
    own_C: np.ndarray,
    until_C: np.ndarray | None = None,
) -> np.ndarray:
    """Return the seconds that each message takes longer on a shared link than if it were alone, [C].

    Args:
        rate: bits per second of the link.
        at_C: when each message is sent, in nanoseconds.
        after_C: seconds that it then takes to reach the link.
        bits_C: its length; 0 for no message.
        own_C: bits per second of its client's link.
        until_C: when it is cut off, in nanoseconds; None for never.
    """
    delay_C, sent = np.zeros(len(at_C)), np.flatnonzero(bits_C)
    if np.minimum(own_C[sent].astype(float), rate).sum() <= rate:
        return delay_C
    link, until_C = SharedLink(rate), np.full(len(at_C), NEVER) if until_C is None else until_C
    columns = (column[sent].tolist() for column in (at_C, after_C, bits_C, own_C, until_C))
    for i, at, after, bits, own, until in zip(sent.tolist(), *columns, strict=True):
        link.add(i, at * TICKS + round(after * SECOND * TICKS), bits, own, _nanoseconds_to_ticks(until))
    while link.next < FOREVER:
        for i, delay in link.advance():
            delay_C[i] = delay / (SECOND * TICKS)
    return delay_C


class AsyncServerLinks:
    """Both directions, for tasks that begin and end one by one under an asynchronous rule.

    A task's end is known when its last message has left the link.

    Args:
        times: the timings of all devices.
        working: number of clients that work concurrently.
        stored: the result of an earlier ``state``; None at the start of a run.
    """

    def __init__(self, times: ClientTimes, working: int, stored: Tensor | None) -> None:
        self._times, self._working = times, working
        self.waited_K2 = np.zeros((working, 2), np.int64)
        """Nanoseconds by which the download and the upload of each slot's task were delayed."""
        tasks, *links = [], (0, []), (0, [])
        # Earlier releases stored a table of queues. Tasks that began under them meet no further delays.
        if stored is not None and stored.dtype == torch.uint8:
            tasks, *links = json.loads(stored.numpy().tobytes())
        self.tasks: dict[int, Upload] = {place: tuple(upload) for place, upload in tasks}
        """The tasks whose end is not known yet, by slot."""
        rates = times.devices.server_down, times.devices.server_up
        self._down, self._up = (
            None if rate is None else SharedLink(rate, now, (Transfer(*message) for message in unsent))
            for rate, (now, unsent) in zip(rates, links, strict=True)
        )

    @property
    def state(self) -> Callable[[], Tensor]:
        """A function that returns the present state. Only few rounds need it, and it takes long for many tasks."""
        links = (link.state if link else LinkState(0, 0, {}, {}) for link in (self._down, self._up))
        return functools.partial(_serialise_links, self.tasks.copy(), *links)

    def begin(
        self, place: int, client: int, span: tuple[int, int], bits: tuple[float, float], left: int
    ) -> None:
        """Begin a task.

        Args:
            place: its slot.
            client: its client.
            span: when it begins, and when it ends if no message is delayed.
            bits: bits that the client receives and sends.
            left: when the client leaves.
        """
        times, (now, end) = self._times, span
        rates = times.devices.server_down, times.devices.server_up
        # A message gets at least an equal share of the link.
        longest = self._working * sum(n / rate for n, rate in zip(bits, rates, strict=True) if rate)
        until = _nanoseconds_to_ticks(left) if left - end <= longest * SECOND else FOREVER
        self.tasks[place], self.waited_K2[place] = (end, bits[1], float(times.up_N[client]), until), 0
        if self._down:
            self._down.add(place, now * TICKS, bits[0], float(times.down_N[client]), until)
        else:
            self._schedule_upload(place)

    def _schedule_upload(self, place: int) -> None:
        assert self._up
        end, bits, rate, until = self.tasks[place]
        self._up.add(place, end * TICKS - self._up.alone(bits, rate), bits, rate, until)

    def can_miss_client_departure(self, place: int) -> bool:
        """Return whether delays may still keep a slot's task from ending before its client leaves."""
        return place in self.tasks and self.tasks[place][3] < FOREVER

    @property
    def next(self) -> int:
        """The time of the next event in either direction, in nanoseconds, if there are tasks."""
        return _ticks_to_nanoseconds(min(link.next for link in (self._down, self._up) if link))

    def advance(self) -> Iterator[tuple[int, int]]:
        """Go to the next event, and yield the slot and the end of each task whose end is known then."""
        link = min((link for link in (self._down, self._up) if link), key=lambda link: link.next)
        for place, ticks in link.advance():
            delay = _ticks_to_nanoseconds(ticks)
            if delay > LONGEST * SECOND:
                raise ConfigError(duration_too_long_message(delay / SECOND))
            self.waited_K2[place, int(link is self._up)] = delay
            end, *upload = self.tasks.pop(place)
            if link is self._down and self._up:
                self.tasks[place] = end + delay, *upload  # type: ignore[assignment]
                self._schedule_upload(place)
            else:
                yield place, end + delay


def _serialise_links(tasks: dict[int, Upload], *links: LinkState) -> Tensor:
    """Tasks and messages as the bytes of a JSON text, since their integers have more than 64 bits."""
    text = json.dumps([sorted(tasks.items()), *((link.now, link.remaining_transfers()) for link in links)])
    return torch.frombuffer(bytearray(text.encode()), dtype=torch.uint8)


def _nanoseconds_to_ticks(nanoseconds: int) -> int:
    return FOREVER if nanoseconds >= NEVER else nanoseconds * TICKS


def _ticks_to_nanoseconds(ticks: int) -> int:
    return (ticks + TICKS // 2) // TICKS
