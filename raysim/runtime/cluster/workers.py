"""Calls functions that train in their own process, such as stacks of trials, on the workers of a cluster."""

from __future__ import annotations

import contextlib
import warnings
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from raysim.core import portable
from raysim.core.placement import Placement
from raysim.files.file_systems import reason
from raysim.runtime.actors.local_fleet import HostLost
from raysim.runtime.actors.transport import carried
from raysim.runtime.cluster import capacity, placement_groups, reserving
from raysim.runtime.cluster.driver_node import DriverNode
from raysim.runtime.coordinator import RETRIES

MOST = 200  # processes that are asked for, as in Ray Tune


class Workers:
    """Processes on a cluster, as many as there are calls at once and as fit. A call whose node is lost is repeated.

    Args:
        placement: what each process needs.
        driver: this process's node, which has the data.
        tell: called with progress messages.

    Raises:
        ConfigError: the cluster can never hold one process, or nothing became free in time.
    """

    def __init__(self, placement: Placement, driver: DriverNode, tell: reserving.Tell) -> None:
        self._driver = driver
        self._tell = tell
        self._bundle = placement_groups.process_bundle(placement)
        self._groups = [placement_groups.reserve_process(placement, None, tell)]
        self._wait = reserving.Wait([self._bundle], placement.wait, tell)
        tell(f"training on the cluster, with {capacity.shown([self._bundle])} for each stack of runs")

    def each(self, calls: Sequence[Callable[[], Any]]) -> Iterator[tuple[int, Any]]:
        """Yield the position and the result of each call as it ends.

        Raises:
            HostLost: a call's process died repeatedly.
            ConfigError: all nodes are lost, and none came in time.
        """
        missing = min(len(calls), MOST) - len(self._groups)
        self._groups += [ray.util.placement_group([self._bundle]) for _ in range(missing)]
        waiting = deque(range(len(calls)))
        running: dict[Any, tuple[int, PlacementGroup]] = {}
        losses: Counter[int] = Counter()
        while waiting or running:
            placed = self._placed()
            busy = [group for _, group in running.values()]
            for group in [group for group in placed if group not in busy][: len(waiting)]:
                i = waiting.popleft()
                running[self._start(calls[i], group)] = i, group
            for task in [task for task, (_, group) in running.items() if group not in placed]:
                ray.cancel(task, force=True)  # it might wait for its node for ever
                waiting.appendleft(running.pop(task)[0])
            for task in ray.wait(list(running), timeout=reserving.LOOK)[0]:
                i, _ = running.pop(task)
                try:
                    yield i, _result(task)
                except RayError as error:
                    losses[i] += 1
                    self._lost(error, losses[i])
                    waiting.appendleft(i)

    def _placed(self) -> list[PlacementGroup]:
        """Return the groups that have a node, once there is one."""
        self._wait.reset()
        while not (placed := list(filter(reserving.is_placed, self._groups))):
            self._groups[0].wait(1)
            self._wait.check()
        self._wait.reset()
        return placed

    def _start(self, call: Callable[[], Any], group: PlacementGroup) -> Any:
        # Runs inside a group that captures their tasks stay in their process; see ``launch.needs_actor``.
        strategy = PlacementGroupSchedulingStrategy(group, 0, placement_group_capture_child_tasks=True)
        task = _task.options(
            num_cpus=self._bundle["CPU"],
            num_gpus=self._bundle.get("GPU", 0),
            scheduling_strategy=strategy,
            runtime_env={"env_vars": portable.variables()},
        )
        return task.remote(carried(call, always=True), self._driver)

    def _lost(self, error: RayError, times: int) -> None:
        if times > RETRIES:
            raise HostLost(f"A process on the cluster died {times} times: {reason(error)}.") from None
        self._tell(f"A process died, possibly with its node ({type(error).__name__}). Its runs are repeated.")

    def close(self) -> None:
        """End the processes, and free their resources."""
        with contextlib.suppress(RayError):  # the cluster is gone
            for group in self._groups:
                ray.util.remove_placement_group(group)


@ray.remote(max_retries=0, max_calls=0)  # also with a GPU, a process serves many calls
def _task(call: Callable[[], Any], driver: DriverNode) -> tuple[Any, list[str]]:
    with driver.reading(), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        result = call()
    return result, [str(w.message) for w in caught if issubclass(w.category, UserWarning)]


def _result(task: Any) -> Any:
    try:
        result, texts = ray.get(task)
    except RayTaskError as error:
        raise error.cause from None
    for text in texts:
        warnings.warn(text, stacklevel=2)
    return result
