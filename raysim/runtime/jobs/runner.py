"""Makes the calls of a job's searches: in this process one after the other, or side by side on workers.

A search is a plain function that waits for its results. With workers, searches have threads of their own. These take
turns, and change only where one waits for the runner, so searches need no locks.
"""

from __future__ import annotations

import contextlib
import contextvars
import sys
import threading
import warnings
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from raysim.core.placement import Placement
from raysim.runtime.jobs.calls import call_and_collect
from raysim.runtime.listeners.events import interruptible
from raysim.runtime.processes import AS_PLACED, Hardware

if TYPE_CHECKING:
    from raysim.runtime.jobs.local_workers import LocalWorkers
    from raysim.runtime.jobs.workers import Workers

T = TypeVar("T")
Item = TypeVar("Item")
THREADS = 1000  # at most; further work waits for one of them
_CURRENT: contextvars.ContextVar[Runner | None] = contextvars.ContextVar("runner", default=None)


class Runner:
    """Runs everything in this process, in order.

    Args:
        hardware: what the runs train on.
    """

    has_workers = False

    def __init__(self, hardware: Hardware = AS_PLACED) -> None:
        self.hardware = hardware

    def call(self, function: Callable[[], T], rank: int = 0) -> T:
        """Return the result of a function that trains. It may be pickled, and is repeated if its process is lost.

        Args:
            function: takes no arguments.
            rank: calls of a lower rank go first; 0 for those on which further runs depend.

        Raises:
            KeyboardInterrupt: the job was stopped.
        """
        return call_and_collect(function)

    def each(self, search: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """Return ``search(item)`` for each item. They begin in order, and their calls may overlap.

        An error in one of them stops the job.
        """
        return [search(item) for item in items]

    def wait_for(self, event: threading.Event) -> None:
        """Wait for an event that an earlier search sets."""

    def release(self) -> None:
        """Give back all resources, until the next call."""

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        """Be the ``current_runner`` within the context, and release all resources at its end."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)
            self.release()


def current_runner() -> Runner:
    """Return the runner of the job that this thread works for; outside a job, one for this process."""
    return _CURRENT.get() or Runner()


class PoolRunner(Runner):
    """Runs calls on workers of Ray or of this machine, which start with the first; arguments as for ``Workers``."""

    has_workers = True

    def __init__(
        self, placement: Placement, hardware: Hardware, tell: Callable[[str], object], reused: int = 1
    ) -> None:
        super().__init__(hardware)
        self._placement = placement
        self._tell = tell
        self._reused = reused
        self._held = contextlib.ExitStack()
        self._workers: Workers | LocalWorkers | None = None
        self._is_stopping = False
        self._error: Exception | None = None
        self._threads = 0
        self._turn = threading.Lock()
        self._turn.acquire()

    def _start_workers(self) -> Workers | LocalWorkers:
        """The job's own thread is the first to come here, so Ctrl-C can end the wait for resources."""
        if self._is_stopping:
            raise KeyboardInterrupt
        if self._workers is None:
            try:
                self._workers = self._new_workers()
            except Exception as error:  # a search would take it for the failure of one run
                self._error = error
                self._is_stopping = True
                raise KeyboardInterrupt from None
            self._held.callback(self._workers.close)
            self._held.enter_context(interruptible(self._stop))
        return self._workers

    def _new_workers(self) -> Workers | LocalWorkers:
        from raysim.runtime.cluster import driver_node, placement_groups  # import Ray
        from raysim.runtime.jobs.local_workers import LocalWorkers
        from raysim.runtime.jobs.workers import Workers

        if self.hardware.is_local:
            return LocalWorkers(self.hardware.most, self._tell, self._reused)
        placement_groups.connect(self._placement)
        driver = self._held.enter_context(driver_node.serve_files())
        return Workers(self._placement, self.hardware, driver, self._tell, self._reused)

    def _stop(self) -> None:
        self._is_stopping = True
        if self._workers:
            self._workers.stop()

    @contextlib.contextmanager
    def _let_others_work(self) -> Iterator[None]:
        """Python's settings for warnings belong to the process, but each search has its own."""
        settings = warnings.filters, warnings.showwarning
        self._turn.release()
        try:
            yield
        finally:
            self._turn.acquire()
            warnings.filters, warnings.showwarning = settings

    def call(self, function: Callable[[], T], rank: int = 0) -> T:
        """See ``Runner``."""
        workers = self._start_workers()
        with self._let_others_work():
            answer = workers.answer(function, rank)
        return answer.unpack()

    def wait_for(self, event: threading.Event) -> None:
        """See ``Runner``."""
        with self._let_others_work():
            event.wait()
        if self._is_stopping:
            raise KeyboardInterrupt

    def each(self, search: Callable[[Item], T], items: Iterable[Item]) -> list[T]:
        """See ``Runner``."""
        left = deque(enumerate(items))
        if len(left) < 2:
            return [search(item) for _, item in left]
        self._start_workers()
        results: list[Any] = [None] * len(left)
        errors: list[BaseException] = []

        def work() -> None:
            while left and not errors:
                i, item = left.popleft()
                try:
                    results[i] = search(item)
                except BaseException as error:
                    errors.append(error)
                    self._stop()

        threads = [self._start_thread(work) for _ in range(min(len(left) - 1, THREADS - self._threads))]
        work()
        with self._let_others_work():
            for thread in threads:
                thread.join()
        if errors:  # the others were stopped because of the first real one
            raise min(errors, key=lambda error: isinstance(error, KeyboardInterrupt))
        return results

    def _start_thread(self, work: Callable[[], None]) -> threading.Thread:
        settings = warnings.filters, warnings.showwarning

        def take_turns() -> None:
            with self._turn:
                warnings.filters, warnings.showwarning = settings
                work()
                self._threads -= 1

        thread = threading.Thread(target=contextvars.copy_context().run, args=(take_turns,), daemon=True)
        thread.start()
        self._threads += 1
        return thread

    def release(self) -> None:
        """See ``Runner``.

        Raises:
            ConfigError: the workers have given up, since the cluster has no room for them.
            KeyboardInterrupt: a signal came, which no call has seen.
        """
        workers = self._workers
        self._workers = None
        self._held.close()
        if error := (workers.error if workers else self._error):
            raise error from None
        if self._is_stopping and sys.exc_info()[1] is None:
            raise KeyboardInterrupt
