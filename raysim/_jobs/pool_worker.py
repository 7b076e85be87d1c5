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

from raysim._actors.cluster import local_ray, placement_groups
from raysim._actors.cluster.driver_node import DriverNode
from raysim._actors.snapshot import exit_handlers, snapshot
from raysim._actors.transport import wrap_for_ray
from raysim._clients.hardware import gpu_memory
from raysim._coordinator import call_context
from raysim._coordinator.call_context import Reply
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.listeners.events import hear_warnings
from raysim._coordinator.preparation.preparation_cache import Reuse
from raysim._coordinator.worker_group import HostLost
from raysim._core.files.file_systems import reason
from raysim._core.placement import IN_WORKER
from raysim._core.user_code.errors import short_traceback
from raysim._core.warning_categories import records_of


class Worker:
    """On Ray an actor, since a process keeps the first GPU that it has used, and Ray may give its next task another.

    Args:
        driver: the node with the job's data and folder; None without Ray.
        gpus: its share of a GPU.
        working_folder: the driver's.
        reused: how many prepared experiments it keeps.
    """

    def __init__(self, driver: DriverNode | None, gpus: float, working_folder: str, reused: int) -> None:
        if os.path.isdir(working_folder):  # for relative paths in the user's code; another node may lack it
            os.chdir(working_folder)
        if 0 < gpus < 1 and torch.cuda.is_available():
            gpu_memory.limit(gpus)
        os.environ[IN_WORKER] = "1"
        local_ray.shield_only_this_process()
        self._driver = call_context.driver = driver
        self._reuse = Reuse(reused)

    def name(self) -> str:
        """Return where the user finds this process."""
        return f"process {os.getpid()} on {socket.gethostname()}"

    def call(self, pickled: bytes) -> Reply:
        """Make a call. Only the loss of another process is raised, so that the call is repeated."""
        local_ray.shield_only_this_process()
        with (
            self._driver.read_data_there() if self._driver else contextlib.nullcontext(),
            self._reuse.active(),
            placement_groups.lent(0, again=True) if self._driver else contextlib.nullcontext(),
            warnings.catch_warnings(record=True) as caught,
        ):
            hear_warnings()
            try:
                with snapshot.run_in_job():
                    function: Callable[[], Any] = ray.cloudpickle.loads(pickled)
                    answer = Reply(call_context.call_and_collect(function))
            except (RayError, HostLost):
                raise
            except (Exception, KeyboardInterrupt) as error:
                answer = Reply(error=_portable(error))
        exit_handlers.flush_files()
        return replace(answer, warnings=(*records_of(caught), *snapshot.cautions()))

    def take_beat(self) -> bool:
        """Return whether a round has ended since the last question."""
        return heartbeat.take_beat()

    def stop(self) -> None:
        """Ask the call in progress to end."""
        call_context.STOPPING.set()


def pickle_call(function: Callable[[], Any]) -> bytes:
    """Return a function as ``Worker.call`` takes it."""
    return ray.cloudpickle.dumps(wrap_for_ray(function, always=True))


def _portable(error: BaseException) -> BaseException:
    """The user's own error may not survive pickling."""
    with contextlib.suppress(Exception):
        return ray.cloudpickle.loads(ray.cloudpickle.dumps(error))
    return RuntimeError(f"{reason(error)}\n\n{short_traceback(error)}")
