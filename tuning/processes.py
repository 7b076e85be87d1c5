"""Decides where stacks of trials train: in this process, or on the workers of a cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from raysim.core.placement import Placement
from raysim.runtime.launch import needs_actor

Each = Callable[[Sequence[Callable[[], Any]]], Iterator[tuple[int, Any]]]
"""Makes calls, and yields the position and the result of each as it ends."""


def here(calls: Sequence[Callable[[], Any]]) -> Iterator[tuple[int, Any]]:
    """Make the calls in this process, one after the other."""
    return enumerate(call() for call in calls)


def on_workers(placement: Placement) -> bool:
    """Return whether runs of this placement train in one process each on a cluster."""
    return not placement.actors and needs_actor(placement, None)


@contextlib.contextmanager
def processes(placement: Placement, tell: Callable[[str], object] | None) -> Iterator[Each]:
    """Yield the way to make calls that train. Runs with actors start from this process, and reserve their own room."""
    if not on_workers(placement):
        yield here
        return
    from raysim.runtime.cluster import driver_node, placement_groups, workers  # import Ray

    placement_groups.connect(placement)
    with driver_node.serving() as driver:
        there = workers.Workers(placement, driver, tell or (lambda _: None))
        with contextlib.closing(there):
            yield there.each
