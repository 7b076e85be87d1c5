"""The base of the Ray and local worker pools: queues calls, retries them after crashes, and stops gracefully."""

from __future__ import annotations

import itertools
import math
import time
import warnings
from abc import ABC, abstractmethod
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Collection, Hashable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from raysim._coordinator.coordinator import RETRIES
from raysim._coordinator.job_task_context import CallResult, JobStopped
from raysim._coordinator.worker_group import HostLost
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning
from raysim._jobs.event_reporting import notify
from raysim._report.column_formatting import duration

GRACE = 25.0  # seconds in which calls may reach a checkpoint after a signal. Slurm usually kills after 30
SILENCE = 300.0  # seconds without a round after which a run is reported as stalled; more if rounds are slow


@dataclass(eq=False)
class QueuedCall:
    """A submitted call: the arguments of ``Runner.call``, the future of its reply, and its failures so far."""

    function: Callable[[], Any]
    affinity: Hashable
    name: str
    future: Future[CallResult] = field(default_factory=Future)
    lost_on: list[str] = field(default_factory=list)
    memory_kills: int = 0


class Process(ABC):
    """A slot of the pool for one worker process, which outlives restarts of that process.

    ``node`` is "" while the slot waits for a node, and ``name`` is "" until the worker has started.
    """

    node = ""
    name = ""
    call: QueuedCall | None = None
    affinity: Hashable = None
    active_at = 0.0
    is_silent = False
    is_leaving = False
    failed_starts = 0

    @property
    def is_free(self) -> bool:
        """True if the worker has started, is idle, and is not being shut down."""
        return bool(self.name) and not (self.call or self.is_leaving)

    @abstractmethod
    def send(self, function: Callable[[], Any], at_once: int) -> None:
        """Start a call on the worker. ``at_once`` is the number of calls that run concurrently in the pool."""

    @abstractmethod
    def stop(self) -> None:
        """Ask the call in progress to write a checkpoint and end."""

    @abstractmethod
    def restart(self) -> None:
        """Replace the worker by a new one."""


P = TypeVar("P", bound=Process)


class Pool(ABC, Generic[P]):
    """Distributes calls over at most ``max_workers`` processes, which are started on demand.

    There is no background thread: calls are handed out and replies are read only within ``advance``.
    """

    idle_seconds = math.inf  # seconds after which an idle process is ended

    def __init__(self, max_workers: int) -> None:
        self._max_workers = max_workers
        self._limit = max_workers
        self._processes: list[P] = []
        self._unanswered: set[QueuedCall] = set()
        self._queues: OrderedDict[Hashable, deque[QueuedCall]] = OrderedDict()
        self._deadline = math.inf
        self._patience = SILENCE

    @abstractmethod
    def _add_process(self) -> P:
        """Ask for a process, without waiting for it."""

    @abstractmethod
    def _end_processes(self, processes: list[P]) -> None:
        """End processes, and free their resources."""

    @abstractmethod
    def _listen(self, seconds: float) -> None:
        """Wait up to ``seconds`` for messages and deaths of processes.

        Pass them to ``_on_message`` or ``_on_process_lost``.
        """

    def _live_nodes(self) -> Collection[str]:
        return {process.node for process in self._processes}

    def now(self) -> float:
        """Return the time in seconds."""
        return time.monotonic()

    def submit(self, call: QueuedCall) -> Future[CallResult]:
        """Queue a call."""
        self._unanswered.add(call)
        self._queues.setdefault(call.affinity, deque()).append(call)
        return call.future

    def count_free_slots(self) -> int:
        """Return how many further calls could begin at once."""
        return max(0, self._limit - len(self._unanswered))

    def stop(self) -> None:
        """Start no more calls, and give running ones ``GRACE`` seconds for a checkpoint. Safe in a signal handler."""
        self._deadline = min(self._deadline, self.now() + GRACE)

    def close(self) -> None:
        """End all processes and calls now."""
        self._remove_processes(list(self._processes))
        for call in list(self._unanswered):
            self._complete_call(call, CallResult(error=JobStopped()))

    def advance(self, seconds: float) -> None:
        """Hand out queued calls, and wait up to ``seconds`` for replies."""
        if self._deadline == math.inf:
            self._scale_to_pending_calls()
            self._dispatch()
        elif self.now() > self._deadline or not any(process.call for process in self._processes):
            self.close()
            return
        else:
            for process in self._processes:
                self._drain_process(process)
        self._listen(seconds)
        self._warn_of_stalled_runs()

    def _scale_to_pending_calls(self) -> None:
        self._remove_processes(
            [process for process in self._processes if process.is_leaving and not process.call]
        )
        wanted = min(self._limit, len(self._unanswered))
        while len(self._processes) < wanted:
            self._processes.append(self._add_process())
        by_use = sorted(self._processes, key=lambda each: (not each.call, not each.name, not each.node))
        surplus = []
        for position, process in enumerate(by_use):
            if process.call:
                continue
            if position < wanted:
                process.active_at = self.now()
            elif position >= self._limit or self.now() - process.active_at > self.idle_seconds:
                surplus.append(process)
        self._remove_processes(surplus)

    def _remove_processes(self, processes: list[P]) -> None:
        if processes:
            self._end_processes(processes)
            self._processes = [each for each in self._processes if each not in processes]

    def _dispatch(self) -> None:
        for process in self._processes:  # always the first ones, so that the others stay idle and end
            while process.is_free and self._queues:
                call = self._pop_next_call(process)
                try:
                    process.send(call.function, min(self._limit, len(self._unanswered)))
                except Exception as error:  # the function cannot be pickled
                    self._complete_call(call, CallResult(error=error))
                    continue
                process.call = call
                process.affinity = call.affinity
                process.active_at = self.now()
                process.is_silent = False

    def _pop_next_call(self, process: P) -> QueuedCall:
        """Remove the next call for a process from the queues, and return it.

        Calls without affinity go first, then those whose data this process has loaded, then those whose data the
        fewest processes have loaded.
        """
        affinity = None if None in self._queues else process.affinity
        if affinity not in self._queues:
            holders = Counter(each.affinity for each in self._processes)
            affinity = min(itertools.islice(self._queues, len(holders)), key=lambda key: holders[key])
        call = self._queues[affinity].popleft()
        if not self._queues[affinity]:
            del self._queues[affinity]
        return call

    def _requeue_call(self, call: QueuedCall, why: str) -> None:
        self._queues.setdefault(None, deque()).appendleft(call)
        notify(f"A run {why}, and continues from its checkpoint, if it has one: {call.name}.", may_recur=True)

    def _complete_call(self, call: QueuedCall, answer: CallResult) -> None:
        self._unanswered.remove(call)
        call.future.set_result(answer)

    def _drain_process(self, process: P) -> None:
        if process.call and not process.is_leaving:
            process.stop()
        process.is_leaving = True

    def _warn_of_stalled_runs(self) -> None:
        for process in self._processes:
            silence = self.now() - process.active_at
            if process.call and silence > self._patience and not process.is_silent:
                process.is_silent = True
                warnings.warn(
                    f"No round has ended for {duration(silence)} in {process.call.name}. If it hangs, kill "
                    f"{process.name} with `kill -ABRT`; the run then continues from its checkpoint.",
                    InfrastructureWarning,
                    stacklevel=2,
                )

    def _on_message(self, process: P, message: str | bool | CallResult | Callable[[], object]) -> None:
        """Handle a message from a worker.

        A string is the worker's name, sent when it has started. A bool is a heartbeat, which is True if a round has
        ended. A callable replays the worker's output in this process. A ``CallResult`` is the result of its call.
        """
        call = process.call
        if callable(message):
            message()
        elif isinstance(message, str):
            process.name = message
            process.failed_starts = 0
        elif call and message:
            self._patience = max(self._patience, 3 * (self.now() - process.active_at))
            process.active_at = self.now()
        if call and isinstance(message, CallResult):
            process.call = None
            is_drained = process.is_leaving and self._deadline == math.inf
            if is_drained and isinstance(message.error, KeyboardInterrupt):
                self._requeue_call(call, "left a node that is shutting down")
            else:
                self._complete_call(call, message)

    def _on_process_lost(self, process: P, why: str, is_memory: bool = False) -> None:
        call = process.call
        process.call = None
        process.failed_starts += not process.name
        process.name = ""
        if self._deadline < math.inf:
            return
        if is_memory and sum(each.node == process.node for each in self._processes) > 1:
            self._shrink_after_oom_kill(process, call)
            return
        alive = self._live_nodes()
        if process.failed_starts > RETRIES and process.node in alive:
            raise ConfigError(f"The job's processes cannot start: {why}.")
        if call:
            call.lost_on.append(process.node)
            deaths = sum(node in alive for node in call.lost_on)  # Ray may learn late that a node is gone
            if deaths <= RETRIES:
                self._requeue_call(call, "lost its process" if process.node in alive else "lost its node")
            else:
                self._complete_call(
                    call, CallResult(error=HostLost(f"Its process died {deaths} times: {why}."))
                )
                if call.memory_kills:  # this run was too large, not the pool
                    self._limit = self._max_workers
        process.restart()

    def _shrink_after_oom_kill(self, process: P, call: QueuedCall | None) -> None:
        """Lower the limit on processes after one was killed for lack of memory, and queue its call again.

        The reduction doubles with each kill of the same call, so that a run which needs the whole machine soon has it.
        """
        placed = sum(bool(each.node) for each in self._processes)
        step = 2**call.memory_kills if call else 1
        self._limit = max(1, min(self._limit, placed - step))
        self._remove_processes([process])
        notify(
            f"A process was killed, probably for lack of memory. The job goes on with {self._limit}.",
            may_recur=True,
        )
        if call:
            call.memory_kills += 1
            self._requeue_call(call, "lost its process")
