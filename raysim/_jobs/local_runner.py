"""Runs a job on this machine: moves to subprocesses if that is faster, and back if the user's code requires it."""

from __future__ import annotations

import signal
import warnings
from collections.abc import Callable, Hashable
from dataclasses import replace
from time import monotonic

from raysim._actors.snapshot import code_snapshot
from raysim._actors.snapshot.side_effect_guard import (
    FailedOnWorker,
    MustStay,
    SideEffectGuard,
    find_monkey_patch,
)
from raysim._coordinator import job_task_context
from raysim._core.files.job_input_cache import Changed
from raysim._core.user_code import import_paths
from raysim._core.warning_categories import PerformanceWarning
from raysim._jobs import local_time_and_memory
from raysim._jobs.event_reporting import notify
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner, Runner, T

WARM_UP = 5.0  # seconds in which imports and compilation hide the pace of a job
PROVEN_SLOW = 20.0  # seconds after which a search is expected to have many more stages


class LocalRunner(PoolRunner):
    """Without workers it acts as ``Runner``. It has them from the start if the hardware says so."""

    def __init__(self, job: JobWorkload, hardware: Hardware) -> None:
        super().__init__(job.placement, hardware, job.reused, job.experiments)
        self.has_workers = False
        self._job = job
        self._may_move = True
        self._handler = signal.getsignal(signal.SIGINT)
        has_own_code = code_snapshot.job_has_user_code() and not import_paths.is_command()
        self._guard = (
            SideEffectGuard(job.experiments) if has_own_code or job.user_program_components else None
        )
        self._began = monotonic()
        if hardware.most:
            self._move_to_workers()

    def _before_item(self) -> None:
        if self._should_move_to_workers():
            self._move_to_workers()

    def _should_move_to_workers(self) -> bool:
        seconds = monotonic() - self._began
        if not self._may_move or seconds < WARM_UP or sum(len(batch.left) for batch in self._batches) < 2:
            return False
        if signal.getsignal(signal.SIGINT) != self._handler:
            return False  # a run would remove the pool's handler at its end
        return (
            seconds > PROVEN_SLOW
            or sum(batch.seconds_left() for batch in self._batches) > local_time_and_memory.WORTH
        )

    def _move_to_workers(self) -> None:
        self._may_move = False
        try:
            if not import_paths.is_command() and (name := find_monkey_patch()):
                raise MustStay(f"your program has changed {name}")
            if self._guard:
                self._guard.require_picklable()
        except MustStay as why:
            self._fall_back_to_this_process(why)
            return
        if most := self.hardware.most or self._job.capacity.processes:
            notify(f"The runs train in up to {most} processes. The field concurrent sets a lower limit.")
            self.hardware = replace(self.hardware, most=most, is_local=True)
            self.has_workers = True
            for batch in self._batches:
                self._spread(batch)

    def _fall_back_to_this_process(self, why: object) -> None:
        self.has_workers = False
        self._held.close()
        text = f"The runs train in this process, one at a time, since {why}. Set concurrent=1 to accept that."
        try:
            warnings.warn(text, PerformanceWarning, stacklevel=2)
        except UserWarning:  # a filter has made it an error, which a search would take for that of a run
            notify(text)

    def call(self, function: Callable[[], T], affinity: Hashable = None, name: str = "a pilot run") -> T:
        """See ``Runner``."""
        if not self.has_workers:
            self._wait_for_earlier_items()
            return job_task_context.call_then_collect_garbage(function)
        if not self._guard:
            return self._call_on_worker(function, affinity, name)
        failure = ""
        try:
            return self._call_on_worker(self._guard.wrap(self._after_short_work(function)), affinity, name)
        except (MustStay, Changed) as why:
            if self.has_workers:
                self._fall_back_to_this_process(str(why).partition(". ")[0].replace("Another", "another"))
        except FailedOnWorker as error:
            failure = str(error)
        except job_task_context.JobStopped:  # another call may have brought the job back
            pass
        self._wait_for_earlier_items()
        with job_task_context.defer_signals(), Runner(self.hardware).active():
            result = job_task_context.call_then_collect_garbage(function)
        if self.has_workers:
            self._fall_back_to_this_process(f"{name} fails in other processes with {failure}")
        return result

    def count_free_workers(self) -> int:
        """See ``Runner``."""
        return super().count_free_workers() if self.has_workers else 0
