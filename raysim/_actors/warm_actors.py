"""Keep a coordinator and its client actors alive for the next run, because new actors are slow to import torch.

They wait for a minute, and only if they hold nothing that others may need: on the CPUs of a Ray that raysim started.
The next run must have the same placement and working folder, and no file of imported code may have changed since they
started.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import sys
import sysconfig
import threading
import time
from dataclasses import dataclass, field
from typing import Any

import ray
from ray.exceptions import RayError

from raysim._actors.actor_pool import run_actor_exit_handlers
from raysim._actors.cluster import start_local_ray
from raysim._actors.cluster.placement_groups import ActorReservation
from raysim._actors.snapshot import run_exit_handlers
from raysim._core.placement import Placement

PATIENCE = 60.0  # seconds


@dataclass(frozen=True)
class StartedActors:
    """A coordinator on Ray with its client actors.

    Args:
        coordinator: the actor.
        reserved: resources reserved for it and its client actors.
        placement: the requested placement.
        folder: working folder of this process.
        begun: when they were started, in seconds since 1970.
        own_files: the files of the user's code in their runs; "" stands for the script.
    """

    coordinator: Any
    reserved: ActorReservation
    placement: Placement
    folder: str = field(default_factory=os.getcwd)
    begun: float = field(default_factory=time.time)
    own_files: set[str] = field(default_factory=set)

    @property
    def can_stay_warm(self) -> bool:
        """True if the actors reserve no CPUs or GPUs."""
        return self.reserved.group is None

    def end(self) -> None:
        """End the coordinator and its client actors, and free their resources."""
        if self.own_files:
            run_exit_handlers.call_in_live_actors([self.coordinator], run_actor_exit_handlers)
        self.kill()
        with contextlib.suppress(ValueError):
            self.reserved.release()

    def kill(self) -> None:
        """End the coordinator and its client actors."""
        with contextlib.suppress(RayError, ValueError):  # ValueError: the Ray instance has been shut down
            for actor in (self.coordinator, *self.reserved.actors):
                ray.kill(actor)

    def fits(self, placement: Placement) -> bool:
        """Return True if these actors can be reused, because new ones would be identical."""
        same = (self.placement, self.folder) == (
            placement,
            os.getcwd(),
        ) and start_local_ray.is_ray_started_by_raysim()
        return same and _latest_source_mtime(self.own_files) < self.begun


_lock = threading.Lock()
idle: list[tuple[StartedActors, threading.Timer]] = []


def wait(started: StartedActors) -> None:
    """Let a coordinator wait for another run, or end it if others may need its resources."""
    release()
    if not started.can_stay_warm:
        started.end()
        return
    timer = threading.Timer(PATIENCE, release)
    timer.daemon = True
    with _lock:
        idle.append((started, timer))
    timer.start()
    atexit.unregister(release)
    atexit.register(release)  # the last handler runs first, before Ray's


def take(placement: Placement) -> StartedActors | None:
    """Return the waiting coordinator if it fits; otherwise end it, to make room, and return None."""
    with _lock:
        fits = bool(idle) and idle[0][0].fits(placement)
        previous = idle.pop() if fits else None
    if previous is None:
        release()
        return None
    previous[1].cancel()
    return previous[0]


def release() -> None:
    """End the waiting coordinator, if there is one."""
    with _lock:
        waiting, idle[:] = list(idle), []
    for started, timer in waiting:
        timer.cancel()
        if ray.is_initialized():
            started.end()


def _latest_source_mtime(files: set[str]) -> float:
    """Return when one of these files or an imported module's last changed, ignoring installed packages."""
    installed = tuple({sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")})
    last = 0.0
    for file in files | {getattr(module, "__file__", None) for module in list(sys.modules.values())}:
        if file and not file.startswith(installed):
            with contextlib.suppress(OSError):
                last = max(last, os.stat(file).st_ctime)  # unlike st_mtime, programs cannot set it
    return last
