"""The clock of one round: tracks when each client and the server finish their exchanges."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import torch

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.rows.gossip_mixing import Mixing
from raysim._clients.work_counts import Work
from raysim._core.server_state import ClockState, ServerState
from raysim._exchange.clock.base_classes import SECOND
from raysim._exchange.clock.client_times import ClientTimes, to_nanoseconds
from raysim._exchange.clock.devices import bandwidth_column_name
from raysim._exchange.clock.group_server_clocks import GroupClocks
from raysim._exchange.clock.ring_collective_times import CollectiveCost
from raysim._exchange.clock.server_link import contention_delays

Span = tuple[str, np.ndarray, np.ndarray, np.ndarray]
"""An activity ("receives", "computes", "sends", or "late" if not counted), clients, and their start and end times."""


def simulated_seconds(state: ServerState) -> float:
    """Simulated time at which the server and all clients are done, in seconds."""
    return _latest_finish_seconds(state.clock) if state.clock else 0.0


def _latest_finish_seconds(clock: ClockState) -> float:
    return max(clock.now, 0 if clock.ready_N is None else int(clock.ready_N.max())) / SECOND


def simulated_time_columns(state: ServerState, times: ClientTimes) -> dict[str, float]:
    """Return the columns of simulated time: ``sim_seconds``, and one for each of ``Devices.bandwidths``."""
    columns = list(map(bandwidth_column_name, times.devices.bandwidths))
    others = map(_latest_finish_seconds, state.clock.others) if state.clock else [0.0] * len(columns)
    return {"sim_seconds": simulated_seconds(state), **dict(zip(columns, others, strict=True))}


class RoundClock:
    """Simulated time in a round of a synchronous rule.

    The server continues when the last requested message has arrived. A client begins when it has received the server's
    message and finished its earlier work. If clients exchange rows without a server, as in gossip, each continues when
    its neighbours' rows have arrived, so a slow client first delays those around it. A message for which a client
    does not wait, and the server's answer to it, travel while the client computes. If each group of clients has a
    server, it waits for its own clients only, unless the cohort depends on time or on earlier rounds.

    Args:
        times: the timings of all devices.
        plan: the cohort.
        state: the server's state before the round.
        end: earliest end of the round in nanoseconds.
        stay: keep a clock for each client from round to round, for rules in which all clients always take part.
        leave: clients may leave, which cuts their messages off.
    """

    def __init__(
        self,
        times: ClientTimes,
        plan: RoundPlan,
        state: ServerState,
        end: int = 0,
        stay: bool = False,
        leave: bool = False,
    ) -> None:
        self.times, self.ids_C, self.round, self.stay = times, plan.ids_C, plan.round, stay
        self.steps_C = plan.steps_C(times.local, times.sizes_N[plan.ids_C])
        self._end, self._start, self.now = end, state.now, state.now
        self.ready_C = times.next(self.ids_C, self.now)
        if state.clock and state.clock.ready_N is not None:
            self.ready_C = state.clock.ready_N.numpy()[self.ids_C]
        self._began_C, self._busy_C = self.ready_C, np.zeros(len(self.ids_C), np.int64)
        self._seconds_C = np.zeros(len(self.ids_C))  # the same, not rounded
        self._rest_C = np.zeros(len(self.ids_C))  # seconds by which ready_C is early through rounding
        self._left_C = times.left(self.ids_C, self.ready_C) if leave and times.devices.availability else None
        self.skipped_bits = state.clock.skipped_bits if state.clock else 0
        self.uncounted: tuple[np.ndarray, np.ndarray] = np.empty(0, bool), np.empty(0)
        """For each client of ``Clients.late``: whether it missed the round's end, and the bits that arrived."""
        self.spans: list[Span] = []
        self._waits: list[
            np.ndarray
        ] = []  # delays at the server's link in seconds, [C] for each message so far
        self._known: list[np.ndarray] = []  # the same, for the next messages
        self._before = state.clock or ClockState(0)
        self._computed_C = np.zeros(len(self.ids_C))  # seconds
        self._link_C: np.ndarray | None = None  # when a message for which clients do not wait has been sent
        self._groups: GroupClocks | None = None
        self._answered = False
        self._server_done = 0  # when the server last finished computing
        self._apart = plan.uniform and not times.devices.loses
        before = self._before.others or [None] * len(times.others)
        self._others = [
            RoundClock(other, plan, ServerState(clock=clock), stay=stay)
            for other, clock in zip(times.others, before, strict=True)
        ]

    def clocks_per_bandwidth(self) -> list[tuple[RoundClock, ClockState]]:
        """Return this clock and those of ``Devices.bandwidths``, each with its state before the round."""
        return [(clock, clock._before) for clock in (self, *self._others)]

    def set_client_start_times(self, begin_C: np.ndarray, ready_C: np.ndarray, end: int) -> None:
        """Let clients begin at given times and download until ``ready_C``, in a round that lasts until ``end``."""
        self._began_C = begin_C
        self.ready_C = ready_C
        self._busy_C = ready_C - begin_C
        self._end = end
        self.spans.append(("receives", self.ids_C, begin_C, ready_C))

    def divide(self, group_C: np.ndarray, groups: int) -> None:
        """Give each group of clients a server of its own, with its own link."""
        for other in self._others:
            other.divide(group_C, groups)
        done_G = self._before.groups_G if self._apart else None
        if done_G is None:
            self._groups = GroupClocks(group_C, np.full(groups, self.now), self._apart)
        else:
            self._groups = GroupClocks(group_C, done_G.numpy(), apart=True)
            self.ready_C = self._began_C = self._groups.server_done_time_C

    def time_upload_to_root(self, group_K: np.ndarray, time_K: np.ndarray) -> None:
        """Advance the clock while the servers of some groups send messages that take so many nanoseconds."""
        for other in self._others:
            other.time_upload_to_root(group_K, time_K)
        assert self._groups is not None
        begin_K = self._groups.done_G[group_K] if self._groups.apart else max(self.now, self._end)
        self.now = max(self.now, int((begin_K + time_K).max()))

    def time_download_from_root(self, time: int) -> None:
        """Advance the clock while the servers of all groups receive a message that takes so many nanoseconds."""
        for other in self._others:
            other.time_download_from_root(time)
        assert self._groups is not None
        self.now = max(self.now, self._end) + time
        self._groups.done_G[:] = self.now

    @property
    def _server_time_C(self) -> np.ndarray:
        """The time at each client's server, [C]."""
        groups = self._groups
        return groups.server_done_time_C if groups and groups.apart else np.full(len(self.ids_C), self.now)

    def follow(self, whole_cohort: RoundClock) -> None:
        """Delay the first messages at the server's link as much as when late clients shared it."""
        if whole_cohort._waits:
            order = np.argsort(whole_cohort.ids_C)
            place_C = order[np.searchsorted(whole_cohort.ids_C, self.ids_C, sorter=order)]
            self._known = [wait_C[place_C] for wait_C in whole_cohort._waits]

    def exchange(
        self,
        received: int | np.ndarray,
        work: Work,
        sent: float | np.ndarray | CollectiveCost | None,
        drawn: tuple[np.ndarray, np.ndarray] | None = None,
        wait: bool = True,
    ) -> None:
        """Advance the clock by an exchange in which clients receive a message, compute and answer.

        Args:
            received: bits that each client receives; 0 if it need not hear from the server.
            work: what each client computes.
            sent: bits that each client sends, one number for all, or a collective; None if nothing is sent.
            drawn: see ``ClientTimes.compute_seconds``.
            wait: whether clients wait until they have sent it.
        """
        if received.any() if isinstance(received, np.ndarray) else received:
            self._time_download(received)
        computing_C = self.times.compute_seconds(self.ids_C, work, self.steps_C, self.round, drawn)
        self._computed_C = self._computed_C + computing_C
        self._add_client_activity("computes", computing_C)
        if sent is not None:
            self._time_upload(sent, computing_C, wait)
        for other in self._others:
            other.exchange(received, work, sent, drawn, wait)

    def at_server(self, examples: float) -> None:
        """Advance the clock while the server trains on so many examples. Without a server, each client does."""
        for other in self._others:
            other.at_server(examples)
        times = self.times
        seconds = examples * times.example_seconds
        if times.devices.collectives:
            self._wait_for_pending_upload()
            seconds_C = seconds / times.speed_N[self.ids_C].astype(float)
            self._computed_C = self._computed_C + seconds_C
            self._add_client_activity("computes", seconds_C)
            return
        if self._answered:  # it has waited for late clients until the deadline
            self.now = max(self.now, self._end)
        self.now += int(to_nanoseconds(np.array(seconds / times.devices.server_speed)))
        self._server_done = self.now

    def _time_download(self, bits: int | np.ndarray) -> None:
        """Clients wait for the server's message; without a server, for the collective that it comes from."""
        with self._use_link_timeline():
            server_C = self._server_time_C
            if self._server_done:
                self._seconds_C = self._seconds_C + np.maximum(self._server_done - self.ready_C, 0) / SECOND
            self._rest_C[self.ready_C <= server_C] = 0
            self.ready_C = np.maximum(self.ready_C, server_C)
            if not self.times.devices.collectives:
                wait_C = self._wait(bits, self.times.down_N, self.times.devices.server_down)
                self._add_client_activity("receives", wait_C + self.times.download_seconds(self.ids_C, bits))

    def _time_upload(
        self, sent: float | np.ndarray | CollectiveCost, computing_C: np.ndarray, wait: bool
    ) -> None:
        """Clients send what they have just computed, in so many seconds."""
        done_C, busy_C, overlap = self.ready_C, self._busy_C, self.times.devices.overlap
        if overlap or self._link_C is not None:
            early_C = overlap * np.minimum(computing_C, self.times.step(self.ids_C, self.round))
            self._link_C = np.maximum(
                done_C - to_nanoseconds(early_C), 0 if self._link_C is None else self._link_C
            )
        with self._use_link_timeline():
            if isinstance(sent, CollectiveCost):
                self.ready_C = np.full_like(done_C, self.ready_C.max())
                self._add_client_activity("sends", np.full(len(done_C), sent.seconds(self.times, self.ids_C)))
                self.ready_C = np.maximum(self.ready_C, done_C.max())  # all need the last client's result
            else:
                self._send(self.times.upload_seconds(self.ids_C, sent), sent)
        self.now = max(self.now, int(self.ready_C.max(initial=0)))
        self._answered = True
        if self._groups:
            self._groups.heard(self.ready_C)
        if not wait:
            self._link_C, self.ready_C, self._busy_C = self.ready_C, done_C, busy_C

    @contextlib.contextmanager
    def _use_link_timeline(self) -> Iterator[None]:
        """Time a message from when the link is free, if that differs from when clients are done; then wait for both."""
        if self._link_C is None:
            yield
            return
        done_C, busy_C = self.ready_C, self._busy_C
        self.ready_C, self._link_C = self._link_C, None
        self._busy_C = busy_C + np.maximum(self.ready_C - done_C, 0)  # they are still sending
        yield
        self.ready_C = np.maximum(self.ready_C, done_C)
        self._busy_C = np.minimum(self._busy_C, busy_C + self.ready_C - done_C)  # no moment counts twice

    def _wait_for_pending_upload(self) -> None:
        """Clients wait for a message that is still on its way."""
        if self._link_C is not None:
            self.ready_C, self._link_C = np.maximum(self.ready_C, self._link_C), None

    def time_fetch(self, ids: np.ndarray, bits: int) -> None:
        """Advance the clock while some clients send one row each."""
        for other in self._others:
            other.time_fetch(ids, bits)
        self._wait_for_pending_upload()
        chosen_C = np.isin(self.ids_C, ids)
        self.ready_C = np.where(chosen_C, np.maximum(self.ready_C, self.now), self.ready_C)
        self._send(np.where(chosen_C, self.times.upload_seconds(self.ids_C, bits), 0.0), bits * chosen_C)
        self.now = max(self.now, int(self.ready_C[chosen_C].max(initial=0)))

    def relay(self, seconds: float) -> None:
        """Advance the clock while the server passes a message over a further link, before clients can receive it."""
        for other in self._others:
            other.relay(seconds)
        self.now += int(to_nanoseconds(np.array(seconds)))

    def _send(self, seconds_C: np.ndarray, bits: float | np.ndarray) -> None:
        times = self.times
        wait_C = self._wait(bits, times.up_N, times.devices.server_up, times.latency_N[self.ids_C])
        self._add_client_activity("sends", seconds_C + wait_C)

    def _wait(
        self, bits: float | np.ndarray, own_N: np.ndarray, rate: float | None, after: float | np.ndarray = 0.0
    ) -> float | np.ndarray:
        """Return the seconds by which the server's link delays messages; ``after`` is their time to reach it."""
        if rate is None:
            return 0.0
        if self._known:
            return self._known.pop(0)
        bits_C, wait_C = np.broadcast_to(bits, len(self.ids_C)), np.zeros(len(self.ids_C))
        messages = self.ready_C, self._rest_C + after, bits_C, own_N[self.ids_C]
        for own in self._groups.members() if self._groups else [slice(None)]:
            left_C = None if self._left_C is None else self._left_C[own]
            wait_C[own] = contention_delays(rate, *(value_C[own] for value_C in messages), until_C=left_C)
        self._waits.append(wait_C)
        return wait_C

    def time_mixing(self, mixing: Mixing, bits_C: np.ndarray) -> None:
        """Advance the clock while all clients send rows to their neighbours. Each goes on once it has theirs.

        Args:
            mixing: the links, by increasing id.
            bits_C: length of each client's row, by increasing id.
        """
        for other in self._others:
            other.time_mixing(mixing, bits_C)
        self._wait_for_pending_upload()
        order = np.argsort(self.ids_C)
        ids_C, ready_C = self.ids_C[order], self.ready_C[order]
        number_C = mixing.messages()
        up_C = to_nanoseconds(self.times.message(ids_C, number_C * bits_C, self.times.up_N))
        sent_C = np.where(number_C > 0, ready_C + up_C, ready_C)
        to_E = np.repeat(np.arange(len(ids_C)), np.diff(mixing.start_C))
        from_E = np.searchsorted(ids_C, mixing.neighbour_E)
        other_E = to_E != from_E
        done_C = sent_C.copy()
        np.maximum.at(done_C, to_E[other_E], sent_C[from_E[other_E]])
        to_E, begin_E, bits_E = _queue_gossip_downloads(to_E[other_E], from_E[other_E], ready_C, bits_C)
        np.maximum.at(
            done_C, to_E, begin_E + to_nanoseconds(self.times.message(ids_C[to_E], bits_E, self.times.down_N))
        )
        self._busy_C[order] += sent_C - ready_C
        self.spans.append(("sends", ids_C, ready_C, sent_C))
        self.ready_C = np.empty_like(done_C)
        self.ready_C[order] = done_C

    @property
    def finish_time_C(self) -> np.ndarray:
        """Finishing times of clients that never waited, [C]. Their total time is rounded, not each part.

        The sum of rounded parts may be a nanosecond longer and miss a deadline that is met exactly. Long times are
        rounded to fifteen digits, the precision of float64.
        """
        time_C = to_nanoseconds(self._seconds_C)
        last_C = np.maximum(time_C // 10**15, 1)
        return self._began_C + (time_C + last_C // 2) // last_C * last_C

    @property
    def elapsed_ns_C(self) -> np.ndarray:
        """Nanoseconds from the start of the round until each client is done, [C]."""
        own = self.stay or (self._groups is not None and self._groups.apart)
        return self.ready_C - (self._began_C if own else self._start)

    def _add_client_activity(self, what: str, seconds_C: np.ndarray) -> None:
        """Add an activity of all clients."""
        time_C, self._seconds_C = to_nanoseconds(seconds_C), self._seconds_C + seconds_C
        begin_C, self.ready_C = self.ready_C, self.ready_C + time_C
        self._busy_C, self._rest_C = self._busy_C + time_C, self._rest_C + (seconds_C - time_C / SECOND)
        self.spans.append((what, self.ids_C, begin_C, self.ready_C))

    def end(self) -> None:
        """End the round."""
        for other in self._others:
            other.end()
        self._wait_for_pending_upload()
        self.now = max(self.now, self._end)
        if not self.stay:
            self.now = max(self.now, int(self.ready_C.max(initial=0)))

    @property
    def state(self) -> ClockState:
        """The time after the round, for the server's state."""
        ready_N = torch.from_numpy(self._next_start_time_N()) if self.stay else None
        others = tuple(replace(other.state, computing=None) for other in self._others)
        groups_G = torch.from_numpy(self._groups.done_G) if self._groups and self._groups.apart else None
        computing = torch.from_numpy(self._busy_and_elapsed_seconds())
        return ClockState(self.now, ready_N, self.skipped_bits, computing, others, groups_G)

    def _next_start_time_N(self) -> np.ndarray:
        """Return when each client can begin the next round. Those that missed this one begin with the first."""
        ready_N = np.full(len(self.times.sizes_N), self.ready_C.min())
        if self._before.ready_N is not None:
            ready_N = np.maximum(ready_N, self._before.ready_N.numpy())
        ready_N[self.ids_C] = self.ready_C
        return ready_N

    def _busy_and_elapsed_seconds(self) -> np.ndarray:
        """Return the seconds that a client has computed so far on average, and the seconds that have passed."""
        before = self._before
        passed = max(self.now, int(self.ready_C.max(initial=0))) / SECOND - _latest_finish_seconds(before)
        passed = max(passed, 0.0)  # the client that was furthest may be absent
        round = np.array([self._computed_C.sum() / max(1, len(self.ids_C)), passed])
        return round if before.computing is None else before.computing.numpy() + round

    def notes(self) -> dict[str, float]:
        """Metrics: shares of time spent waiting and computing, spread of clocks in seconds, bits sent in vain."""
        end_C = self.ready_C if self.stay else self._server_time_C
        whole = float((end_C - self._began_C).sum())
        metrics = {"idle": 1 - float(self._busy_C.sum()) / whole if whole else 0.0}
        computed, passed = self._busy_and_elapsed_seconds().tolist()
        metrics["computing"] = min(1.0, computed / passed) if passed else 0.0
        if self.stay:
            metrics["clock_spread"] = float(np.ptp(self.ready_C)) / SECOND
        if self.skipped_bits:
            metrics["skipped_bits"] = float(self.skipped_bits)
        return metrics


def _queue_gossip_downloads(
    to_E: np.ndarray, from_E: np.ndarray, ready_C: np.ndarray, bits_C: np.ndarray
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return for each row its receiver, when it can begin, and its bits with those of the receiver's later rows.

    A receiver has all rows when the last of these amounts has passed its link.

    Args:
        to_E: position of each row's receiver.
        from_E: position of its sender.
        ready_C: when each client is ready to send and to receive.
        bits_C: length of each client's row.
    """
    number, order = len(ready_C), np.argsort(ready_C)
    to_E, rank_E = np.divmod(np.sort(to_E * number + np.argsort(order)[from_E]), number)
    from_E = order[rank_E]
    before_E = np.r_[0, np.cumsum(bits_C[from_E])]
    bits_E = before_E[np.cumsum(np.bincount(to_E, minlength=number))[to_E]] - before_E[:-1]
    sent_E = bits_E > 0
    return to_E[sent_E], np.maximum(ready_C[to_E], ready_C[from_E])[sent_E], bits_E[sent_E]
