"""One process of a job's pool. It keeps its data, and its client actors, from call to call."""

from __future__ import annotations

import contextlib
import os
import socket
import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import ray
import ray.cloudpickle
import torch
from ray.exceptions import RayError

from raysim._actors.cluster import placement_groups, start_local_ray
from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle
from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._actors.transport import wrap_for_ray
from raysim._clients.hardware import gpu_memory
from raysim._coordinator import job_task_context
from raysim._coordinator.job_task_context import CallResult
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.listeners.events import reset_warning_filters
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._coordinator.worker_group import HostLost
from raysim._core.files.fsspec_storage import reason
from raysim._core.placement import IN_WORKER
from raysim._core.user_code.user_error_tracebacks import short_traceback
from raysim._core.warning_categories import to_warning_records


class Worker:
    """On Ray an actor, since a process keeps the first GPU that it has used, and Ray may give its next task another.

    Args:
        driver: the node with the job's data and folder; None without Ray.
        gpus: its share of a GPU.
        working_folder: the driver's.
        reused: how many prepared experiments it keeps.
    """

    def __init__(
        self, driver: DriverNodeHandle | None, gpus: float, working_folder: str, reused: int
    ) -> None:
        if os.path.isdir(working_folder):  # for relative paths in the user's code; another node may lack it
            os.chdir(working_folder)
        if 0 < gpus < 1 and torch.cuda.is_available():
            gpu_memory.limit_gpu_share(gpus)
        os.environ[IN_WORKER] = "1"
        start_local_ray.unblock_signals_for_children()
        self._driver = job_task_context.driver = driver
        self._reuse = PreparationCache(reused)

    def name(self) -> str:
        """Return where the user finds this process."""
        return f"process {os.getpid()} on {socket.gethostname()}"

    def call(self, pickled: bytes) -> CallResult:
        """Make a call. Only the loss of another process is raised, so that the call is repeated."""
        start_local_ray.unblock_signals_for_children()
        with (
            self._driver.read_data_on_driver() if self._driver else contextlib.nullcontext(),
            self._reuse.active(),
            placement_groups.lend_placement_group(0, again=True)
            if self._driver
            else contextlib.nullcontext(),
            warnings.catch_warnings(record=True) as caught,
        ):
            reset_warning_filters()
            try:
                with code_snapshot.job_call_context():
                    function: Callable[[], Any] = ray.cloudpickle.loads(pickled)
                    answer = CallResult(job_task_context.call_then_collect_garbage(function))
            except (RayError, HostLost):
                raise
            except (Exception, KeyboardInterrupt) as error:
                answer = CallResult(error=_picklable_error(error))
        run_exit_handlers.flush_files()
        return replace(
            answer, warnings=(*to_warning_records(caught), *code_snapshot.variable_mismatch_warnings())
        )

    def take_beat(self) -> bool:
        """Return whether a round has ended since the last question."""
        return heartbeat.consume_heartbeat()

    def stop(self) -> None:
        """Ask the call in progress to end."""
        job_task_context.STOPPING.set()


def pickle_call(function: Callable[[], Any]) -> bytes:
    """Return a function as ``Worker.call`` takes it."""
    return ray.cloudpickle.dumps(wrap_for_ray(function, always=True))


def _picklable_error(error: BaseException) -> BaseException:
    """The user's own error may not survive pickling."""
    with contextlib.suppress(Exception):
        return ray.cloudpickle.loads(ray.cloudpickle.dumps(error))
    return RuntimeError(f"{reason(error)}\n\n{short_traceback(error)}")
