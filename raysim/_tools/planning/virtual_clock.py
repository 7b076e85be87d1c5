"""Runs a job's scheduler on a virtual clock, to learn how long the job would take on any number of workers."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from raysim._coordinator.job_task_context import CallResult
from raysim._core.placement import Placement
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner, Runner
from raysim._jobs.worker_pool import Pool, Process

SecondsOf = Callable[[Callable[[], Any], Any], float]


class VirtualRunner(PoolRunner):
    """Makes each call in this process, and delivers its answer when the virtual clock has reached its end.

    Args:
        workers: the most calls at once.
        seconds_of: returns the duration of a call from its function and its result, which is None after an error.
        start_seconds: the time that a worker takes to start.
    """

    def __init__(self, workers: int, seconds_of: SecondsOf, start_seconds: float = 0.0) -> None:
        super().__init__(Placement(), Hardware(most=workers))
        self.pool = VirtualPool(workers, seconds_of, start_seconds)

    def now(self) -> float:
        """Return the virtual seconds since the job began."""
        return self.pool.now()

    def _create_pool(self) -> Pool[Any]:
        return self.pool


class VirtualProcess(Process):
    """A worker whose next ``message`` arrives at the time ``due``."""

    node = "virtual"

    def __init__(self, pool: VirtualPool) -> None:
        self._pool = pool
        self.restart()

    def restart(self) -> None:
        """See ``Process``."""
        self.message: str | CallResult = "a virtual process"
        self.due = self._pool.now() + self._pool.start_seconds

    def send(self, function: Callable[[], Any], at_once: int) -> None:
        """See ``Process``."""
        try:
            with Runner().active():
                self.message = CallResult(function())
        except Exception as error:
            self.message = CallResult(error=error)
        self.due = self._pool.now() + self._pool.seconds_of(function, self.message.result)

    def stop(self) -> None:
        """Deliver the answer at once, since the call has been made already."""
        self.due = self._pool.now()


class VirtualPool(Pool[VirtualProcess]):
    """A pool whose clock jumps to the next message; arguments as for ``VirtualRunner``."""

    def __init__(self, workers: int, seconds_of: SecondsOf, start_seconds: float) -> None:
        super().__init__(workers)
        self.seconds_of = seconds_of
        self.start_seconds = start_seconds
        self._seconds = 0.0
        self._patience = math.inf

    def now(self) -> float:
        """Return the virtual seconds so far."""
        return self._seconds

    def _add_process(self) -> VirtualProcess:
        return VirtualProcess(self)

    def _end_processes(self, processes: list[VirtualProcess]) -> None:
        """They hold no resources."""

    def _listen(self, seconds: float) -> None:
        self._seconds = min(process.due for process in self._processes if process.due < math.inf)
        for process in [each for each in self._processes if each.due == self._seconds]:
            process.due = math.inf
            self._on_message(process, process.message)
