"""Calls functions that train in their own process, such as stacks of trials, on workers of Ray."""

from __future__ import annotations

import contextlib
import os
import threading
import warnings
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import ray
import torch
from ray.exceptions import RayError, RayTaskError
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from raysim.core.machine import portable
from raysim.core.placement import Placement
from raysim.engine.machine import gpu_memory
from raysim.files.file_systems import reason
from raysim.runtime.actors.local_fleet import HostLost
from raysim.runtime.actors.transport import wrap_for_ray
from raysim.runtime.cluster import capacity, placement_groups, reserving
from raysim.runtime.cluster.driver_node import DriverNode
from raysim.runtime.coordinator import RETRIES

MOST = 200  # processes that are asked for, as in Ray Tune
GRACE = 30.0  # seconds in which runs with a folder may reach a checkpoint, when the workers are closed

STOPPING = threading.Event()
"""Set in a worker when its run is to end after the round in progress."""


class Workers:
    """Processes on a cluster, as many as there are calls at once and as fit. A call whose node is lost is repeated.

    Args:
        placement: that of the runs.
        bundle: what each process needs.
        driver: this process's node, which has the data.
        tell: called with progress messages.
        folder: where the calls write their runs, if they do. A path binds them to this node.

    Raises:
        ConfigError: the cluster can never hold one process, or nothing became free in time.
    """

    def __init__(
        self,
        placement: Placement,
        bundle: capacity.Bundle,
        driver: DriverNode,
        tell: reserving.Tell,
        folder: Path | str | None = None,
    ) -> None:
        self._bundle, self._driver, self._tell, self._folder = bundle, driver, tell, folder
        self._groups = [placement_groups.reserve_process(placement, folder, tell, bundle)]
        self._wait = reserving.Wait([bundle], placement.wait, tell)
        self._actors: dict[PlacementGroup, Any] = {}
        self._running: dict[Any, tuple[int, PlacementGroup]] = {}
        self.room = capacity.room_for(bundle)
        if "GPU" not in bundle:  # the job has named its GPUs
            tell(
                f"training on the cluster, with {capacity.describe_bundles([bundle])} for each stack of runs"
            )

    def each(self, calls: Sequence[Callable[[], Any]]) -> Iterator[tuple[int, Any]]:
        """Yield the position and the result of each call as it ends.

        Raises:
            HostLost: a call's process died repeatedly.
            ConfigError: all nodes are lost, and none came in time.
        """
        missing = min(len(calls), MOST) - len(self._groups)
        node = placement_groups.node_for(self._folder)
        where: dict[str, Any] = {"bundle_label_selector": [{"ray.io/node-id": node}]} if node else {}
        self._groups += [ray.util.placement_group([self._bundle], **where) for _ in range(missing)]
        waiting = deque(range(len(calls)))
        running = self._running
        losses: Counter[int] = Counter()
        while waiting or running:
            placed = self._wait_for_groups()
            busy = [group for _, group in running.values()]
            for group in [group for group in placed if group not in busy][: len(waiting)]:
                i = waiting.popleft()
                running[self._start(calls[i], group)] = i, group
            for task in [task for task, (_, group) in running.items() if group not in placed]:
                i, group = running.pop(task)
                ray.kill(self._actors.pop(group))  # it might wait for its node for ever
                waiting.appendleft(i)
            for task in ray.wait(list(running), timeout=reserving.LOOK)[0]:
                i, group = running.pop(task)
                try:
                    yield i, _result(task)
                except RayError as error:
                    ray.kill(self._actors.pop(group))
                    losses[i] += 1
                    self._handle_loss(error, losses[i])
                    waiting.appendleft(i)

    def _wait_for_groups(self) -> list[PlacementGroup]:
        """Wait until at least one placement group has a node, and return those that have one."""
        self._wait.reset()
        while not (placed := list(filter(reserving.is_placed, self._groups))):
            self._groups[0].wait(1)
            self._wait.check()
        self._wait.reset()
        return placed

    def _start(self, call: Callable[[], Any], group: PlacementGroup) -> Any:
        if group not in self._actors:
            # Runs inside a group that captures their tasks stay in their process; see ``launch.needs_actor``.
            strategy = PlacementGroupSchedulingStrategy(group, 0, placement_group_capture_child_tasks=True)
            gpus = self._bundle.get("GPU", 0)
            options: dict[str, Any] = {
                "num_cpus": self._bundle["CPU"],
                "num_gpus": gpus,
                "max_concurrency": 2,
            }
            options |= {"scheduling_strategy": strategy, "runtime_env": {"env_vars": portable.variables()}}
            remote: Any = ray.remote(**options)(_Worker)
            self._actors[group] = remote.remote(gpus, os.getcwd())
        return self._actors[group].call.remote(wrap_for_ray(call, always=True), self._driver)

    def _handle_loss(self, error: RayError, times: int) -> None:
        if times > RETRIES:
            raise HostLost(f"A process on the cluster died {times} times: {reason(error)}.") from None
        self._tell(f"A process died, possibly with its node ({type(error).__name__}). Its runs are repeated.")

    def close(self) -> None:
        """End the processes, and free their resources. Runs with a folder first write a checkpoint."""
        with contextlib.suppress(RayError):  # the cluster is gone
            try:
                if self._running and self._folder is not None:
                    for _, group in self._running.values():
                        self._actors[group].stop.remote()
                    ray.wait(list(self._running), num_returns=len(self._running), timeout=GRACE)
            finally:
                for group in self._groups:
                    ray.util.remove_placement_group(group)


class _Worker:
    """An actor, since a process keeps the first GPU that it has used, and Ray may give its next task another."""

    def __init__(self, gpus: float, working_folder: str) -> None:
        if os.path.isdir(working_folder):  # for relative paths in the user's code; another node may lack it
            os.chdir(working_folder)
        if 0 < gpus < 1 and torch.cuda.is_available():
            gpu_memory.limit(gpus)

    def call(self, call: Callable[[], Any], driver: DriverNode) -> tuple[Any, list[str]]:
        """Return a call's result, and its warnings."""
        with driver.read_data_there(), warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("default")
            result = call()
        return result, [str(w.message) for w in caught if issubclass(w.category, UserWarning)]

    def stop(self) -> None:
        """Ask the call in progress to end."""
        STOPPING.set()


def _result(task: Any) -> Any:
    try:
        result, texts = ray.get(task)
    except RayTaskError as error:
        raise error.cause from None
    for text in texts:
        warnings.warn(text, stacklevel=2)
    return result
