"""Notices that Ray drains a node of a run, as it does when a cloud is about to reclaim the machine."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable

from raysim._actors.cluster import ray_internals

SECONDS = 2.0  # between two questions to Ray


class DrainWatch:
    """Watches the node of this actor, those of its placement group, and further ones.

    Args:
        nodes: returns the ids of the further nodes.
    """

    def __init__(self, nodes: Callable[[], Iterable[str]] = tuple) -> None:
        self._nodes = nodes
        self._known: set[str] = set()
        self._next = time.monotonic() + SECONDS

    def has_news(self) -> bool:
        """Return whether one of the nodes has begun to drain since the last call."""
        if time.monotonic() < self._next:
            return False
        self._next = time.monotonic() + SECONDS
        ray = sys.modules.get("ray")  # a run without it must not import it
        if ray is None or not ray.is_initialized():
            return False
        context = ray.get_runtime_context()
        nodes = {*self._nodes(), *([context.get_node_id()] if context.get_actor_id() else ())}
        new = set(ray_internals.draining_nodes() if nodes else ()) - self._known
        self._known |= new
        if new and (group := ray.util.get_current_placement_group()):
            nodes.update(ray.util.placement_group_table(group)["bundles_to_node_id"].values())
        return not new.isdisjoint(nodes)
