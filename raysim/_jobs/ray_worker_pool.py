"""The pool of a job's processes on Ray. It grows with the calls that wait, and gives back what it does not need.

They are actors rather than plain tasks or trials of Ray Tune; ``docs/design.md`` gives the reasons.
"""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import ray
import torch
from ray.exceptions import OutOfMemoryError, RayError
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from raysim._actors import warm_actors
from raysim._actors.actor_pool import run_actor_exit_handlers
from raysim._actors.cluster import placement_groups, ray_internals, reservations
from raysim._actors.cluster.bundles import STRATEGY
from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle
from raysim._actors.cluster.node_survey import SEEING
from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._coordinator.job_task_context import CallResult
from raysim._coordinator.listeners import heartbeat
from raysim._core.files.fsspec_storage import reason
from raysim._core.machine import portable_kernels
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._jobs.event_reporting import report_end_of_wait, report_wait
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.pool_worker import Worker, pickle_call
from raysim._jobs.worker_pool import GRACE, Pool, Process


@dataclass(eq=False)
class _Slot(Process):
    """The room for one actor. ``task`` is its call or the question for its name, and ``beat`` that for its progress."""

    group: PlacementGroup
    actor: Any = None
    task: Any = None
    beat: Any = None

    def send(self, function: Callable[[], Any], at_once: int) -> None:
        self.task = self.actor.call.remote(pickle_call(function))

    def stop(self) -> None:
        self.actor.stop.remote()

    def restart(self) -> None:
        ray.kill(self.actor)
        self.actor = self.task = self.beat = None
        self.node = self.name = ""

    def request_actor_name(self) -> None:
        self.name = ""
        self.task = self.actor.name.remote()


class RayPool(Pool[_Slot]):
    """A pool whose processes each have a placement group. The autoscaler serves every group that waits.

    Args:
        placement: that of the runs.
        hardware: what each process needs, and the most processes.
        driver: this process's node, which has the data.
        reused: how many prepared experiments each process keeps.

    Raises:
        ConfigError: the cluster can never hold one process, or nothing became free in time.
    """

    idle_seconds = 30.0  # a new process takes about ten to start

    def __init__(
        self, placement: Placement, hardware: Hardware, driver: DriverNodeHandle, reused: int
    ) -> None:
        super().__init__(hardware.most)
        self._placement = placement
        self._bundles = hardware.bundles(placement)
        self._driver = ray.put(code_snapshot.attach_job_snapshot(driver))
        self._has_own_code = code_snapshot.job_has_user_code()
        self._reused = reused
        self._wait = reservations.ResourceWait(
            self._bundles, placement.wait, report_wait, tell_end=report_end_of_wait
        )
        self._next_look = 0.0
        warm_actors.release()
        if placement.actors:
            first = placement_groups.reserve_actors(placement, report_wait)
        else:
            first = placement_groups.reserve_single_process(placement, None, report_wait, self._bundles[0])
        self._processes.append(_Slot(first))
        self._processes[0].active_at = self.now()

    def _add_process(self) -> _Slot:
        return _Slot(ray.util.placement_group(self._bundles, strategy=STRATEGY))

    def _end_processes(self, processes: list[_Slot]) -> None:
        def end() -> None:
            if self._has_own_code:
                run_exit_handlers.call_in_live_actors(
                    [slot.actor for slot in processes if slot.name and not slot.call], run_actor_exit_handlers
                )
            with contextlib.suppress(RayError):  # the cluster is gone
                for slot in processes:
                    ray.util.remove_placement_group(slot.group)

        thread = threading.Thread(target=end, daemon=True)
        thread.start()
        # Ray does not return while it looks for a head that is gone. After a signal, the job must still have time
        # to record that its runs have stopped.
        seconds_left = max(1.0, self._deadline - self.now())
        thread.join(min(GRACE, seconds_left))

    def _live_nodes(self) -> set[str]:
        return {node["NodeID"] for node in ray.nodes() if node["Alive"]}

    def _listen(self, seconds: float) -> None:
        tasks = [slot.task for slot in self._processes if slot.task]
        if tasks:
            ray.wait(tasks, timeout=seconds)
        else:
            time.sleep(seconds)
        tasks += [slot.beat for slot in self._processes if slot.beat]
        done = set(ray.wait(tasks, num_returns=len(tasks), timeout=0)[0])
        for slot in self._processes:
            if slot.beat in done:
                with contextlib.suppress(RayError):  # its call reports the loss
                    self._on_message(slot, ray.get(slot.beat))
                slot.beat = None
            if slot.task in done:
                self._collect_task_result(slot)
        if self.now() >= self._next_look and self._deadline == math.inf:
            self._poll_placement_groups()
            self._next_look = self.now() + reservations.LOOK

    def _collect_task_result(self, slot: _Slot) -> None:
        task = slot.task
        slot.task = None
        try:
            message: Any = ray.get(task)
        except RayError as error:
            if not slot.call and (why := placement_groups.actor_start_failure_reason(error)):
                raise ConfigError(f"A process on the cluster cannot start: {why}") from None
            for other in self._processes:  # they may be lost too, and must not use up the call's retries
                if other.is_free:
                    other.request_actor_name()
            self._on_process_lost(slot, reason(error), isinstance(error, OutOfMemoryError))
            return
        self._on_message(slot, message)
        # After an error, CUDA may refuse all further work, and client actors may be amid a round.
        if (
            isinstance(message, CallResult)
            and message.error
            and (self._placement.actors or "GPU" in self._bundles[0])
        ):
            slot.restart()

    def _poll_placement_groups(self) -> None:
        """Start processes in groups that have nodes, and leave nodes that are lost or about to be."""
        draining = ray_internals.draining_nodes()
        for slot in self._processes:
            group = ray.util.placement_group_table(slot.group)
            nodes = list(group["bundles_to_node_id"].values()) if group.get("state") == "CREATED" else []
            if any(node in draining for node in nodes):
                self._drain_process(slot)
            elif nodes and slot.actor is None:
                self._start_actor(slot, nodes[0])
            elif slot.actor is not None and not nodes:  # it might wait for its client actors for ever
                slot.node = ""
                self._on_process_lost(slot, "its node was lost")
            elif (
                slot.actor and slot.call and not slot.beat and self.now() - slot.active_at > heartbeat.SECONDS
            ):
                slot.beat = slot.actor.take_beat.remote()
        if self._queues and all(slot.actor is None for slot in self._processes):
            self._wait.check()
        else:
            self._wait.reset()

    def _start_actor(self, slot: _Slot, node: str) -> None:
        own = {} if self._placement.actors else self._bundles[0]  # a coordinator only waits for its actors
        variables = portable_kernels.variables() | (SEEING["env_vars"] if torch.cuda.is_available() else {})
        options: dict[str, Any] = {
            "num_cpus": own.get("CPU", 0),
            "num_gpus": own.get("GPU", 0),
            "max_concurrency": 2,
            "runtime_env": {"env_vars": variables},
            "scheduling_strategy": PlacementGroupSchedulingStrategy(slot.group, 0, True),
        }
        remote: Any = ray.remote(**options)(Worker)
        slot.actor = remote.remote(self._driver, own.get("GPU", 0), os.getcwd(), self._reused)
        slot.node = node
        slot.request_actor_name()
