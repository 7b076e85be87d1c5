"""Executes the training calls of a job: sequentially in this process, or concurrently on worker processes.

A search is a plain function that asks for runs and waits for their results. With workers, each search is a coroutine
(a greenlet), and one loop resumes it when its future is done. There is one thread, so searches need no locks.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import sys
import threading
import time
import warnings
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, TypeVar

import greenlet

from raysim._coordinator.job_task_context import JobStopped, call_then_collect_garbage
from raysim._coordinator.listeners.events import stop_gracefully_on_signal
from raysim._coordinator.replay.short_work import ShortWork, call_after_short_work, do_short_work
from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._jobs.hardware_description import AS_PLACED, Hardware
from raysim._jobs.worker_pool import Pool, QueuedCall

T = TypeVar("T")
Item = TypeVar("Item")
LOOKAHEAD = 128  # most items that ``each`` has in progress beyond one per worker; this bounds its memory
POLL_SECONDS = 0.1
_CURRENT: contextvars.ContextVar[Runner | None] = contextvars.ContextVar("runner", default=None)


class Runner:
    """Executes all calls in this process, in order. It also defines the interface of runners with workers.

    Args:
        hardware: what the runs train on.
    """

    has_workers = False

    def __init__(self, hardware: Hardware = AS_PLACED) -> None:
        self.hardware = hardware

    def call(self, function: Callable[[], T], affinity: Hashable = None, name: str = "a pilot run") -> T:
        """Call a training function and return its result. It may be pickled, and is retried if its process dies.

        Args:
            function: takes no arguments.
            affinity: a key that is equal for calls with the same data, so that they go to the same worker. It is None
                for trials, which have priority because other work waits for their results.
            name: how messages refer to the call.

        Raises:
            KeyboardInterrupt: the job was stopped.
        """
        return call_then_collect_garbage(function)

    def each(self, search: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """Return ``search(item)`` for each item. The items start in order, and their calls may overlap.

        An error in one of them stops the job.
        """
        return [search(item) for item in items]

    def wait_for(self, event: threading.Event) -> None:
        """Wait for an event that an earlier search sets. Without workers, that search has already ended."""

    def count_free_workers(self) -> int:
        """Return how many further calls could begin on workers at once."""
        return 0

    def release(self) -> None:
        """Release all workers and their resources. The next call acquires them again."""

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        """Make this the ``current_runner`` within the context, and release all resources on exit."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)
            self.release()


def current_runner() -> Runner:
    """Return the runner of the current job; outside a job, a runner that executes calls in this process."""
    return _CURRENT.get() or Runner()


@dataclass(eq=False)
class _MapState:
    """The state of one call of ``each``. More coroutines can join at any time and take its remaining items."""

    search: Callable[[Any], Any]
    left: deque[tuple[int, Any]]
    size: int
    results: dict[int, Any] = field(default_factory=dict)
    errors: list[BaseException] = field(default_factory=list)
    running: dict[int, Future[None]] = field(default_factory=dict)
    end: Future[None] = field(default_factory=Future)
    began: float = field(default_factory=time.monotonic)
    context: contextvars.Context = field(default_factory=contextvars.copy_context)
    settings: Any = field(default_factory=lambda: (warnings.filters, warnings.showwarning))

    @property
    def has_ended(self) -> bool:
        return not self.running and bool(self.errors or not self.left)

    def seconds_left(self) -> float:
        begun = self.size - len(self.left)
        return (time.monotonic() - self.began) * len(self.left) / max(1, begun)


_POSITION: contextvars.ContextVar[tuple[tuple[_MapState, int], ...]] = contextvars.ContextVar(
    "position", default=()
)


class PoolRunner(Runner):
    """Executes calls on a pool of Ray actors or local subprocesses, which is started by the first call.

    The arguments are those of ``RayPool``, and experiments of the job, on which each worker is checked first.
    """

    has_workers = True

    def __init__(
        self,
        placement: Placement,
        hardware: Hardware,
        reused: int = 1,
        experiments: Iterable[Simulation] = (),
    ) -> None:
        super().__init__(hardware)
        self._experiments = experiments
        self._placement = placement
        self._reused = reused
        self._held = contextlib.ExitStack()
        self._pool: Pool[Any] | None = None
        self._is_stopping = False
        self._error: BaseException | None = None
        self._loop = greenlet.getcurrent()
        self._runnable: deque[greenlet.greenlet] = deque()
        self._batches: list[_MapState] = []
        self._awaited: dict[threading.Event, Future[None]] = {}

    def _create_pool(self) -> Pool[Any]:
        from raysim._actors.cluster import driver_file_transfer, placement_groups  # import Ray
        from raysim._jobs.local_worker_pool import LocalPool
        from raysim._jobs.ray_worker_pool import RayPool

        if self.hardware.is_local:
            return LocalPool(self.hardware.most, self._reused)
        placement_groups.connect(self._placement)
        driver = self._held.enter_context(driver_file_transfer.serve_files())
        return RayPool(self._placement, self.hardware, driver, self._reused)

    def _get_or_create_pool(self) -> Pool[Any]:
        if not (self._pool or self._is_stopping):
            try:
                self._pool = self._create_pool()
            except Exception as error:  # a search would mistake it for the failure of one run
                self._stop(error)
            else:
                self._held.callback(self._pool.close)
                self._held.enter_context(stop_gracefully_on_signal(self._stop))
        if self._is_stopping or not self._pool:
            raise JobStopped
        return self._pool

    def _stop(self, error: BaseException | None = None) -> None:
        self._error = self._error or error
        self._is_stopping = True
        if self._pool:
            self._pool.stop()

    def _await(self, future: Future[T]) -> T:
        """Return a future's result. A coroutine yields until it is done; the main greenlet runs the event loop."""
        settings = warnings.filters, warnings.showwarning  # these are global, but each search has its own
        current = greenlet.getcurrent()
        if current is not self._loop:
            future.add_done_callback(lambda _: self._runnable.append(current))
            self._loop.switch()
        while self._pool and not future.done():
            try:
                self._resume_search_coroutines(self._pool)
                warnings.filters, warnings.showwarning = settings
                if not future.done():
                    self._pool.advance(0.0 if self._runnable else POLL_SECONDS)
            except BaseException as error:  # the pool has failed, or Ctrl-C was pressed again
                if self._error:
                    raise
                self._stop(error)
                self._pool.close()
        warnings.filters, warnings.showwarning = settings
        return future.result(0)

    def _resume_search_coroutines(self, pool: Pool[Any]) -> None:
        """Resume the coroutines that can continue, for at most about ``POLL_SECONDS``.

        This happens before the pool hands out calls, so that a free worker gets the next trial rather than a run that
        can wait.
        """
        until = pool.now() + POLL_SECONDS
        while pool.now() < until:
            for event in [each for each in self._awaited if each.is_set() or self._is_stopping]:
                self._awaited.pop(event).set_result(None)
            if not self._runnable:
                return
            self._runnable.popleft().switch()

    def call(self, function: Callable[[], T], affinity: Hashable = None, name: str = "a pilot run") -> T:
        """See ``Runner``."""
        return self._call_on_worker(self._after_short_work(function), affinity, name)

    @functools.cached_property
    def _short_work(self) -> list[ShortWork]:
        with Runner(self.hardware).active():
            return do_short_work(self._experiments)

    def _after_short_work(self, function: Callable[[], T]) -> Callable[[], T]:
        return (
            functools.partial(call_after_short_work, self._short_work, function)
            if self._short_work
            else function
        )

    def _call_on_worker(self, function: Callable[[], T], affinity: Hashable, name: str) -> T:
        future = self._get_or_create_pool().submit(QueuedCall(function, affinity, name))
        return self._await(future).unpack()

    def count_free_workers(self) -> int:
        """See ``Runner``."""
        return self._pool.count_free_slots() if self._pool else self.hardware.most

    def wait_for(self, event: threading.Event) -> None:
        """See ``Runner``."""
        if self.has_workers and not event.is_set():
            self._await(self._awaited.setdefault(event, Future()))
        self._wait_for_earlier_items()

    def _wait_for_earlier_items(self) -> None:
        """If the job has no workers, wait until all earlier items have ended; raise ``JobStopped`` if it is stopping.

        A job that has fallen back to this process must keep the sequential order of ``Runner``, because the user's
        variables may depend on that order.
        """
        for batch, position in () if self.has_workers else _POSITION.get():
            while earlier := [each for each in batch.running if each < position]:
                self._await(batch.running[max(earlier)])
        if self._is_stopping:
            raise JobStopped

    def each(self, search: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """See ``Runner``."""
        left = deque(enumerate(items))
        batch = _MapState(search, left, len(left))
        self._batches.append(batch)
        try:
            if self.has_workers and batch.size > 1:
                self._spread(batch)
            else:
                self._run_remaining_items(batch)
            if not batch.has_ended:
                self._await(batch.end)
        finally:
            self._batches.remove(batch)
        if batch.errors:  # raise the first real error; the interrupts of other items only follow from it
            raise min(batch.errors, key=lambda error: isinstance(error, KeyboardInterrupt))
        return [batch.results[position] for position in range(batch.size)]

    def _spread(self, batch: _MapState) -> None:
        """Start coroutines for the remaining items."""

        def work() -> None:
            warnings.filters, warnings.showwarning = batch.settings
            self._run_remaining_items(batch)

        self._get_or_create_pool()
        for _ in range(min(len(batch.left), self.hardware.most + LOOKAHEAD)):
            coroutine = greenlet.greenlet(work, self._loop)
            coroutine.gr_context = batch.context.copy()
            self._runnable.append(coroutine)

    def _before_item(self) -> None:
        """Hook before each item. No run is in progress in this process, so a subclass can move the job to workers."""

    def _run_remaining_items(self, batch: _MapState) -> None:
        while batch.left and not batch.errors:
            self._before_item()
            position, item = batch.left.popleft()
            batch.running[position] = Future()
            token = _POSITION.set((*_POSITION.get(), (batch, position)))
            try:
                self._wait_for_earlier_items()
                batch.results[position] = batch.search(item)
            except BaseException as error:
                batch.errors.append(error)
                if self._pool and batch.size > 1:
                    self._stop()
            finally:
                _POSITION.reset(token)
                batch.running.pop(position).set_result(None)
            if batch.has_ended:
                batch.end.set_result(None)

    def release(self) -> None:
        """See ``Runner``. Raises the error that made the pool fail, or KeyboardInterrupt after a signal."""
        self._pool = None
        self._held.close()
        if self._error or (self._is_stopping and sys.exc_info()[0] in (None, JobStopped)):
            raise self._error or KeyboardInterrupt from None
