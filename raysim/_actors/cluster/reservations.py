"""Reserve CPUs and GPUs of a cluster. Submitted runs queue for them in the order in which they joined the cluster.

Ray gives free resources to any run that fits into them, so small runs could keep a large one waiting forever. A
submitted run that must wait therefore takes a ticket first: a placement group that reserves almost nothing on the head
node. It waits until the tickets of earlier runs are gone. Ray removes a ticket with the process that took it, however
that process ends, so no daemon and no clean-up are needed. Tickets are numbered by Ray's job numbers.

Runs with GPUs and runs without queue separately. If two runs arrive at the same moment and neither sees the other's
ticket, both ask Ray at once, as they would without a queue.
"""

from __future__ import annotations

import contextlib
import math
import os
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any

import ray
from ray.util.placement_group import PlacementGroup, PlacementGroupID, placement_group_table

from raysim._actors.cluster import capacity, ray_internals
from raysim._actors.cluster.bundles import STRATEGY, Bundle
from raysim._actors.cluster.capacity import describe_bundles, describe_free
from raysim._core.placement import SUBMITTED
from raysim._core.plugin import ConfigError

GROW = 1800.0  # seconds for an autoscaler to add machines: clouds take minutes, and sometimes refuse at first
QUIET, EACH = 2.0, 60.0  # seconds before the first message about waiting, and between messages
LOOK = 1.0  # seconds between polls of earlier tickets

GROUP = SUBMITTED
"""Environment variable with the name of a submitted run's placement group: the job waits for it before torch is
imported, and the run's coordinator, another process, finds it by that name."""

QUEUE = "raysim-turn"  # prefix of the tickets' names
SLIVER = {"node:__internal_head__": 0.0001}
"""A ticket's reservation: Ray's smallest amount of a resource that every head has 1 of and nothing else uses."""

_MACHINES = "the autoscaler to add machines"
_LOST_NODE = "a lost node to be replaced"
_OTHER_WORK = "other work to end"

Tell = Callable[[str], object]


def reserve(
    bundles: list[Bundle], wait: float, tell: Tell, refuse: Callable[[str], str], on: str | None = None
) -> PlacementGroup:
    """Return a placement group of bundles once the cluster has room for them.

    A run that needs machines which the autoscaler has yet to add does not queue: the cloud may never provide them, and
    other runs should not wait for that.

    Args:
        bundles: the bundles.
        wait: seconds to wait for resources that are in use.
        tell: called with progress messages.
        refuse: builds the error message for an impossible request from a description of the cluster's limits.
        on: id of the node that must hold them; None for any.

    Raises:
        ConfigError: the cluster can never provide that much, or nothing became free in time.
    """
    fits = lambda: capacity.holds(capacity.nodes(on), bundles)
    grows = not fits()
    require_feasible_bundles(bundles, refuse, on)
    where: dict[str, Any] = {"bundle_label_selector": [{"ray.io/node-id": on}] * len(bundles)} if on else {}
    group, name = _existing_job_placement_group(), os.environ.get(GROUP, "")
    queues = group is None and not grows and name
    kind = "GPU" if bundles[0].get("GPU") else "CPU"
    with wait_for_queue_turn(name, kind, tell, this_job_number()) if queues else nullcontext() as leave:
        group = group or ray.util.placement_group(bundles, strategy=STRATEGY, name=name, **where)

        def tell_or_leave(text: str) -> None:
            tell(text)
            if leave and not fits():  # a node was lost, and with it what this run waits for: let others pass
                leave()

        try:
            waiting = ResourceWait(bundles, wait, tell_or_leave)
            while not group.wait(1):  # Ray accepts whole seconds only
                waiting.check()
        except BaseException:
            ray.util.remove_placement_group(group)
            raise
    return group


def require_feasible_bundles(
    bundles: list[Bundle], refuse: Callable[[str], str], on: str | None = None
) -> None:
    """Raise ConfigError unless the cluster has nodes for these bundles, or can add some; arguments of ``reserve``."""
    if not capacity.holds(capacity.nodes(on), bundles):
        most = None if on else capacity.growth()
        if most is None or not most.holds(bundles):
            raise ConfigError(refuse(f" and {most}" if most else ""))


def is_placed_on_live_nodes(group: PlacementGroup) -> bool:
    """Return whether all bundles of a group are on live nodes. Ray looks for other nodes for those that it loses."""
    return placement_group_table(group).get("state") == "CREATED"


def _existing_job_placement_group() -> PlacementGroup | None:
    """The placement group that this run's job has reserved before."""
    with contextlib.suppress(ValueError):
        return ray.util.get_placement_group(os.environ.get(GROUP, ""))
    return None


class ResourceWait:
    """A wait for resources, which says what it waits for, and ends after a time that depends on that.

    Args:
        bundles: the resources.
        seconds: ``Placement.wait``. An autoscaler gets at least ``GROW``, and a submitted job waits for other work
            however long that takes.
        tell: called with progress messages.
        tell_end: called in its place when the resources have come.
        who: what needs the resources, for the error.
    """

    def __init__(
        self,
        bundles: list[Bundle],
        seconds: float,
        tell: Tell,
        who: str = "The run",
        tell_end: Tell | None = None,
    ) -> None:
        self.bundles = bundles
        self.seconds = seconds
        self.tell = tell
        self.who = who
        self._tell_end = tell_end or tell
        self._told = False
        self.reset()

    def reset(self) -> None:
        """Begin again, because the resources are there."""
        if self._told:
            self._tell_end(f"got {describe_bundles(self.bundles)}")
        self._told = False
        self._begin = time.monotonic()
        self._due = self._begin + QUIET
        self._reason = self._failure = ""

    def check(self) -> None:
        """Call this about once a second while the resources are missing.

        Raises:
            ConfigError: the time is up.
        """
        starting, failure = capacity.launches()
        reason, limit = self._reason_and_time_limit(starting)
        now = time.monotonic()
        if self._reason and reason != self._reason:
            self._begin = now
            self._due = now + QUIET
        self._reason = reason
        if failure and not self._failure:
            self._due = now
        self._failure = failure or self._failure  # Ray forgets it when it tries again
        left = self._begin + limit - now
        if left <= 0:
            raise ConfigError(self._timeout_message(limit))
        if now >= self._due:
            self._due = now + EACH
            self._told = True
            text = f"waiting for {reason} (needs {describe_bundles(self.bundles)}, {describe_free()})"
            text += f"; {self._failure}" if self._failure and reason == _MACHINES else ""
            self.tell(text + (f"; at most {left:.0f} s" if left < math.inf else ""))

    def _reason_and_time_limit(self, starting: bool) -> tuple[str, float]:
        """Return what is missing, and the seconds to wait for it."""
        submitted = GROUP in os.environ
        long = max(self.seconds, GROW)
        if not capacity.holds(capacity.nodes(), self.bundles):
            if capacity.growth():
                return _MACHINES, long
            return _LOST_NODE, long if submitted else self.seconds
        if submitted:
            return _OTHER_WORK, math.inf
        # An autoscaler that keeps trying is between two attempts most of the time.
        return (_MACHINES, long) if starting or self._reason == _MACHINES else (_OTHER_WORK, self.seconds)

    def _timeout_message(self, seconds: float) -> str:
        needs = describe_bundles(self.bundles)
        if self._reason == _MACHINES:
            why = self._failure or (
                "See `ray status` for the cloud's answer, such as a quota or a machine type that is not available"
            )
            return f"The cluster can grow to {needs}, but did not within {seconds:.0f} s ({describe_free()}). {why}."
        if self._reason == _LOST_NODE:
            return f"{self.who} needs {needs}, but the cluster has lost nodes, and got none within {seconds:.0f} s."
        return (
            f"{self.who} needs {needs}. The cluster has that much, but it was in use for {seconds:.0f} s "
            f"({describe_free()}). Wait for other work to end, or increase placement.wait."
        )


# ---- the queue ---


def this_job_number() -> int:
    """Return the number of this process's Ray job; later jobs have greater numbers."""
    return ray_internals.JobID.from_hex(ray.get_runtime_context().get_job_id()).int()


@contextlib.contextmanager
def wait_for_queue_turn(run: str, kind: str, tell: Tell, number: int) -> Iterator[Callable[[], None]]:
    """Wait until this run is first in its queue, and yield a function that lets the next one pass.

    Args:
        run: the run's name, shown to others.
        kind: "CPU" or "GPU", each of which has its own queue.
        tell: called with progress messages.
        number: place in the queue.
    """
    ticket = ray.util.placement_group([SLIVER], name=f"{QUEUE}/{kind}/{number:012d}/{run}")
    leave = lambda: ray.util.remove_placement_group(ticket)
    try:
        _await_tickets(queue_tickets_ahead(kind, number), tell)
        yield leave
    finally:
        leave()


def queue_tickets_ahead(kind: str, number: int) -> list[tuple[str, PlacementGroup]]:
    """Return name and ticket of each run that is ahead in a queue, in order."""
    queue, own = f"{QUEUE}/{kind}/", f"{QUEUE}/{kind}/{number:012d}"
    tickets = [
        (group["name"], PlacementGroup(PlacementGroupID.from_hex(id)))
        for id, group in placement_group_table().items()
        if group["name"].startswith(queue) and group["name"] < own and group["state"] != "REMOVED"
    ]
    return sorted(tickets, key=lambda ticket: ticket[0])


def _await_tickets(before: list[tuple[str, PlacementGroup]], tell: Tell) -> None:
    due = 0.0
    for i, (name, ticket) in enumerate(before):
        while placement_group_table(ticket).get("state", "REMOVED") != "REMOVED":
            if time.monotonic() >= due:
                due = time.monotonic() + EACH
                first, ahead = name.rpartition("/")[2].removeprefix("raysim-"), len(before) - i
                tell(f"waiting in the queue behind {ahead} run{'s' * (ahead > 1)} (first: {first})")
            time.sleep(LOOK)
