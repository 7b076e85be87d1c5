"""The queue of working clients of an asynchronous rule: finds the next to finish, and starts its replacement.

The end of a task does not depend on training, so all arrivals of a round are determined before any client trains, and
these clients can train together. It is known when the task begins, or when its last message leaves the server's link.
"""

from __future__ import annotations

import heapq
import math
import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np
import torch
from torch import Tensor

from raysim._core.plugin import ConfigError
from raysim._core.server_state import ServerState
from raysim._exchange.clock.async_task_sampling import TaskRandomNumbers
from raysim._exchange.clock.base_classes import LONGEST, NEVER, SECOND, NoMoreRounds
from raysim._exchange.clock.client_times import ClientTimes, duration_too_long_message
from raysim._exchange.clock.server_link import AsyncServerLinks

CLIENT, VERSION, ROUND, BEGIN, END, STATUS = range(6)  # columns of the tasks, one row per concurrent slot
# status: begins at BEGIN; will succeed; will fail; no client is available for this slot; waits to be given steps
PENDING, WORKING, FAILING, GONE, WAITING = range(5)
AGAIN = 40
"""A client uses the random numbers of the round in which it began. If it begins twice in a round, it uses those of
round ``round + (1 << AGAIN)`` the second time, and so on."""

_LONGEST = LONGEST * SECOND
HOPELESS = 2_000
"""A run ends after this many failed tasks in a row, plus twenty for each working client."""

Task = tuple[int, ...]
"""A row of the tasks."""
_ROW = struct.Struct("6q")  # reads and writes one several times as fast as NumPy


@dataclass(frozen=True)
class ClientTasks:
    """Tasks that clients have begun.

    Args:
        ids_C: the clients.
        version_C: number of server updates before each task began.
        round_C: the round whose random numbers each client uses.
        steps_C: the local steps of each task; None unless the rule has assigned some.
    """

    ids_C: np.ndarray
    version_C: np.ndarray
    round_C: np.ndarray
    steps_C: np.ndarray | None = field(default=None, kw_only=True)

    @cached_property
    def versions(self) -> list[int]:
        """The versions that these tasks began from, each once, in increasing order."""
        return sorted(set(self.version_C.tolist()))

    def only(self, chosen: np.ndarray) -> ClientTasks:
        """Return the tasks at these positions."""
        steps_C = None if self.steps_C is None else self.steps_C[chosen]
        return ClientTasks(self.ids_C[chosen], self.version_C[chosen], self.round_C[chosen], steps_C=steps_C)


@dataclass(frozen=True)
class FinishedTasks(ClientTasks):
    """Tasks that succeeded, in the order in which they ended.

    Args:
        place_C: the slots that became free.
        begin_C: when each task began.
        end_C: when it ended.
        lost: tasks that failed meanwhile.
        waited_C2: nanoseconds by which the server's link delayed download and upload; None if it has no limit.
    """

    place_C: np.ndarray
    begin_C: np.ndarray
    end_C: np.ndarray
    lost: int
    waited_C2: np.ndarray | None = None


class InFlightQueue:
    """All working clients, in a queue ordered by the end of their tasks.

    Clients that end at the same time are ordered by number. Each is replaced at once by a client drawn uniformly from
    those that are idle, itself included. If the global model changes at the same time, the next client begins from
    the new model.

    Args:
        times: the timings of all devices.
        working: number of clients that work concurrently.
        took_N: nanoseconds that a task takes each client besides computing, [N] int64.
        steps_N: the local steps of each client's tasks, until the rule assigns others.
        compute: (ids_C, steps_C) -> computing time without jitter in nanoseconds, [C] int64.
        upload: (client, round, x_P) -> bits that the client sends, if this depends on its training. The round is that
            of its random numbers, x_P the model that it begins from. None if ``took_N`` includes it.
        bits: bits that each client receives, and bits that it sends unless ``upload`` gives them.
    """

    def __init__(
        self,
        times: ClientTimes,
        working: int,
        took_N: np.ndarray,
        steps_N: np.ndarray,
        compute: Callable[[np.ndarray, np.ndarray], np.ndarray],
        upload: Callable[[int, int, Tensor], float] | None = None,
        bits: tuple[float, float] = (0, 0),
    ) -> None:
        self.times, self.working, self.took_N = times, int(working), took_N
        self._took = took_N.data  # quicker to index than an array
        self._usual_steps_N = steps_N
        self._time_of_steps = compute
        self._moment = times.rounded_time if times.time_tolerance_ns > 1 else int
        self._leave = times.devices.availability is not None
        self._upload, self._bits, self._x_P = upload, bits, torch.empty(0)
        self._slots = len(self.took_N) * self.working  # entries of the queue that one moment can have
        self._given: Tensor | None = None  # the tasks in the next round's state, unless it is an earlier one

    # ---- from round to round ---------------------------------------------------------------------------------

    def begin(self, ids: np.ndarray, state: ServerState, x_P: Tensor | None = None) -> None:
        """Continue from a server's state. In the first round these clients begin, from this model."""
        self._x_P, at, flight = self._x_P if x_P is None else x_P, state.now, state.flight
        if self._given is not None and flight and flight.tasks is self._given:
            self._given = None
            return
        self._given, self.now, self.count = None, at, flight.count if flight else 0
        self._load_steps(flight and flight.steps)
        # A new one, since it only knows sessions after this time.
        self.draws = TaskRandomNumbers(self.times, len(self.took_N))
        self.busy_N = bytearray(len(self.took_N))
        stored = flight.queues() if flight and flight.queues else None
        self.link = AsyncServerLinks(self.times, self.working, stored) if self.times.devices.queues else None
        self.free: deque[int] = deque()
        self._again: dict[int, int] = {}  # how many tasks each client has begun and finished in this round
        # A heap of the moment of each task's end, its client and its slot; in one number, which is quicker to compare.
        self.queue: list[int] = []
        if flight and flight.tasks is not None:
            self.tasks = flight.tasks.numpy().copy()
            self._rows = self.tasks.data
            for place, row in enumerate(self.tasks.tolist()):
                if row[STATUS] == WAITING:
                    self.busy_N[row[CLIENT]] = True
                elif row[STATUS] != GONE:
                    self._enqueue_task(place, tuple(row))
            return
        self.tasks = np.full((self.working, 6), GONE, np.int64)
        self._rows = self.tasks.data
        for place, (client, begin) in enumerate(
            zip(ids.tolist(), self.times.next(ids, at).tolist(), strict=True)
        ):
            self._start_client_task(place, client, begin, 0)

    def _load_steps(self, stored: Tensor | None) -> None:
        """Take the steps of clients and slots from ``FlightState.steps``."""
        N = len(self.took_N)
        self.steps_N, self.steps_K = (None, None) if stored is None else np.split(stored.numpy().copy(), [N])
        steps_N = self._usual_steps_N if self.steps_N is None else self.steps_N
        self._compute = self._time_of_steps(np.arange(N), steps_N).data

    @property
    def stored_steps(self) -> Tensor | None:
        """See ``FlightState.steps``."""
        if self.steps_N is None or self.steps_K is None:
            return None
        return torch.from_numpy(np.concatenate([self.steps_N, self.steps_K]))

    def assign(self, ids_C: np.ndarray, steps_C: np.ndarray) -> None:
        """Set the steps of the tasks that these clients begin from now on; with 0 they wait."""
        if self.steps_N is None:
            self.steps_N = self._usual_steps_N.astype(np.int64)
            self.steps_K = self.steps_N[self.tasks[:, CLIENT].clip(max=len(self.steps_N) - 1)]
        self.steps_N[ids_C] = steps_C
        np.asarray(self._compute)[ids_C] = self._time_of_steps(ids_C, steps_C)

    def _start_waiting_clients(self, version: int) -> None:
        """Begin the tasks of clients that have waited, and have steps now."""
        assert self.steps_N is not None
        place_K = np.flatnonzero(self.tasks[:, STATUS] == WAITING)
        place_K = place_K[self.steps_N[self.tasks[place_K, CLIENT]] > 0]
        ids_K = self.tasks[place_K, CLIENT]
        for place, client, at in np.stack([place_K, ids_K, self.times.next(ids_K, self.now)], 1).tolist():
            self._start_client_task(place, client, at, version)

    def end(self, version: int, x_P: Tensor) -> Tensor:
        """Let new clients begin from the model after the round, and return all tasks for the server's state."""
        self._x_P = x_P
        self._again.clear()
        if self.steps_N is not None:
            self._start_waiting_clients(version)
        self._fill_free_slots(version)
        self._given = torch.from_numpy(self.tasks.copy())
        return self._given

    @property
    def versions(self) -> set[int]:
        """The versions of the model that working clients began from."""
        status_K, version_K = self.tasks[:, STATUS], self.tasks[:, VERSION]
        version_k = np.sort(version_K[(status_K == WORKING) | (status_K == FAILING)])
        # np.unique, with less overhead
        return {*version_k[:1].tolist(), *version_k[1:][version_k[1:] != version_k[:-1]].tolist()}

    @property
    def slots_certain_to_succeed(self) -> list[int]:
        """The slots of the tasks that are certain to succeed."""
        places = np.flatnonzero(self.tasks[:, STATUS] == WORKING).tolist()
        return (
            [place for place in places if not self.link.can_miss_client_departure(place)]
            if self.link
            else places
        )

    # ---- events ----------------------------------------------------------------------------------------------

    def take(self, number: int, version: int, grace: int = 0, wake: int | None = None) -> FinishedTasks:
        """The next ``number`` tasks that succeed, and those that do within ``grace`` nanoseconds after them.

        Fewer or none are returned if the time ``wake`` comes first.

        Raises:
            NoMoreRounds: no client is available any more, or all tasks fail.
        """
        done, last, queue = bytearray(), NEVER, self.queue
        lost, in_a_row, waited, count = 0, 0, [], 0
        steps: list[int] = []
        while count < number or (grace and self._has_event_by(last)):
            if self.free and last == NEVER and not self._has_event_by(self.now):
                self._fill_free_slots(version)
            if wake is not None and not self._has_event_by(wake):
                last = min(last, wake)
                break
            if not (self._has_event_by(NEVER) if self.link else queue):
                raise self._no_client_works(version)
            place = heapq.heappop(queue) % self.working
            client, began, round, begin, end, status = _ROW.unpack_from(self._rows, _ROW.size * place)
            self.now = end if end > self.now else self.now
            if status == PENDING:
                self._start_client_task(place, client, self.now, version)
                continue
            self.busy_N[client] = False
            self.free.append(place)
            if status == FAILING:
                lost, in_a_row = lost + 1, in_a_row + 1
                self._require_hope(in_a_row, version)
                continue
            in_a_row, count = 0, count + 1
            done += _ROW.pack(client, began, round, place, begin, self.now)
            steps += () if self.steps_K is None else (self.steps_K.item(place),)
            if self.link:
                waited.append(self.link.waited_K2[place].tolist())
            if began == version:
                self._again[client] = (round >> AGAIN) + 1
            if count == number:
                last = self.now + grace
        self.now = max(self.now, last)
        columns = np.frombuffer(done, np.int64).reshape(count, 6).T
        steps_C = np.array(steps) if steps else None
        return FinishedTasks(
            *columns, lost=lost, waited_C2=np.array(waited) if waited else None, steps_C=steps_C
        )

    def _require_hope(self, failures: int, version: int) -> None:
        """Raise NoMoreRounds if so many tasks in a row have failed that none is likely to succeed."""
        if failures == HOPELESS + 20 * self.working:
            raise NoMoreRounds(
                f"The last {failures:,} client tasks all failed, up to {self.now / SECOND:g} s of simulated time: the "
                f"run ends after round {version}. Clients leave before they are done (Devices.availability) or fail "
                "(Devices.dropout). Give them less work or longer sessions."
            )

    def _no_client_works(self, version: int) -> Exception:
        if (self.tasks[:, STATUS] == WAITING).all():
            return ConfigError(
                f"After round {version} all clients wait, since Arrivals.assign gave them 0 steps. Give some of them "
                "steps, or call Arrivals.wake_at."
            )
        return NoMoreRounds(
            f"After {self.now / SECOND:g} s of simulated time no client is working, and none will be available "
            f"again: the run ends after round {version}. See Devices.availability."
        )

    def _has_event_by(self, at: int) -> bool:
        """Return whether a task ends, or a client arrives for one, by this time.

        The server's link advances to that time, but not beyond the next end of a task: new messages may begin there.
        """
        queue, latest = self.queue, self._moment(at) if at < NEVER else math.inf
        while self.link and self.link.tasks:
            moment = self._moment(self.link.next)
            if moment > latest or (queue and moment > queue[0] // self._slots):
                break
            self._advance_link_transfers(self.link)
        return bool(queue) and queue[0] // self._slots <= latest

    def _advance_link_transfers(self, link: AsyncServerLinks) -> None:
        for place, end in link.advance():
            task = _ROW.unpack_from(self._rows, _ROW.size * place)
            self._enqueue_task(place, self._fail_if_client_leaves((*task[:END], end, task[STATUS])))

    def drain(self) -> None:
        """Find the ends of all tasks as they would be if no other began. No round may follow."""
        while self.link and self.link.tasks:
            self._advance_link_transfers(self.link)

    def _fill_free_slots(self, version: int) -> None:
        """Start idle clients in the free slots."""
        while self.free:
            client, at = self.draws.next_client(self.count, self.busy_N, self.now)
            self._start_client_task(self.free.popleft(), client, at, version)

    def _start_client_task(self, place: int, client: int, at: int, version: int) -> None:
        """Begin a client's task now, or when the client is available; not at all if it never is."""
        count, self.count = self.count, self.count + 1
        if at >= NEVER and at != self.now:
            self.tasks[place] = client, version, version, at, at, GONE
            return
        if at != self.now:
            self._enqueue_task(place, (client, version, version, at, at, PENDING))
            return
        if self.steps_N is not None and self.steps_K is not None:
            self.steps_K[place] = self.steps_N[client]
            if not self.steps_N[client]:
                self.busy_N[client] = True
                self.tasks[place] = client, version, version, at, at, WAITING
                return
        jitter, fails = self.draws.of(count)
        computing = self._compute[client] * jitter
        if computing > _LONGEST:
            raise ConfigError(duration_too_long_message(computing / SECOND))
        drawn = version + (self._again[client] << AGAIN) if client in self._again else version
        took = self._took[client] + round(computing)
        received, sent = self._bits
        if self._upload:
            sent = self._upload(client, drawn, self._x_P)
            took += self.times.upload(np.array([client]), sent).item()
        task = client, version, drawn, at, at + (took or 1), FAILING if fails else WORKING
        if self.link:
            left = self.draws.presence.end(client, at) if self._leave else NEVER
            self.link.begin(place, client, (at, task[END]), (received, sent), left)
        self._enqueue_task(place, self._fail_if_client_leaves(task) if self._leave else task)

    def _fail_if_client_leaves(self, task: Task) -> Task:
        """Return the task, or one that fails earlier because its client leaves."""
        if not self._leave:
            return task
        client, begin = task[CLIENT], task[BEGIN]
        if begin == self.now:
            left = self.draws.presence.end(client, begin)
        else:  # presence may have moved on to the client's next session
            left = self.times.left(np.array([client]), np.array([begin])).item()
        return (
            (*task[:END], left, FAILING)
            if self.times.rounded_time(left) < self.times.rounded_time(task[END])
            else task
        )

    def _enqueue_task(self, place: int, task: Task) -> None:
        client = task[CLIENT]
        self.busy_N[client] = True
        _ROW.pack_into(self._rows, _ROW.size * place, *task)
        if not self.link or place not in self.link.tasks:
            heapq.heappush(self.queue, self._moment(task[END]) * self._slots + client * self.working + place)
