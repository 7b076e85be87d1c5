"""The CPUs and GPUs that a Ray cluster has, and those it may still add."""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import ray
import yaml

from raysim._actors.cluster import node_report_script, ray_internals
from raysim._actors.cluster.bundles import Bundle, bundles_per_node

KUBERAY = "RAY_USAGE_STATS_KUBERAY_IN_USE"  # set in KubeRay's pods
LOG_TAIL = 1 << 18  # bytes of the autoscaler's log that are read


@dataclass(frozen=True)
class AutoscalingLimits:
    """The largest size of a cluster.

    Args:
        kinds: resources and maximum number of each type of node.
        most: maximum number of nodes of all types.
        head: resources of the head node, which always exists.
    """

    kinds: Sequence[tuple[dict[str, float], float]]
    most: float = math.inf
    head: dict[str, float] = field(default_factory=dict)

    def __str__(self) -> str:
        total = lambda kind: self._max_total_over_nodes(lambda node: node.get(kind, 0))
        return f"can grow to {total('CPU'):g} CPUs and {total('GPU'):g} GPUs"

    def holds(self, bundles: list[Bundle]) -> bool:
        """Return whether the cluster can grow to hold these bundles."""
        best = sorted(
            self.kinds,
            key=lambda kind: (
                -bundles_per_node(bundles[0], kind[0]),
                -bundles_per_node(bundles[-1], kind[0]),
            ),
        )
        added = [node for node, number in best for _ in range(int(min(number, len(bundles))))]
        return holds([self.head, *added[: int(min(self.most, len(bundles)))]], bundles)

    def room_for(self, bundle: Bundle) -> float:
        """Return how many such bundles the cluster holds at its largest."""
        return self._max_total_over_nodes(lambda node: bundles_per_node(bundle, node))

    def _max_total_over_nodes(self, of: Callable[[dict[str, float]], float]) -> float:
        """The largest sum of ``of`` over the allowed number of nodes."""
        total, left = float(of(self.head)), self.most
        for value, number in sorted(((of(node), number) for node, number in self.kinds), reverse=True):
            total += value * min(number, left) if value and left else 0.0
            left -= min(number, left)
        return total


UNLIMITED = 1e9
"""An amount of a resource that no run exceeds."""
ANYTHING = AutoscalingLimits([({"CPU": UNLIMITED, "GPU": UNLIMITED}, math.inf)])


def nodes(only: str | None = None) -> list[dict[str, float]]:
    """Return the resources of each live node, or of the node with this id."""
    return [n["Resources"] for n in ray.nodes() if n["Alive"] and only in (None, n["NodeID"])]


def growth() -> AutoscalingLimits | None:
    """Return the limits of the cluster's autoscaler, or None if they are unknown.

    On some platforms Ray's state has them. `ray up` leaves its configuration on the head node, where a coordinator on
    that node, such as a submitted run's, can read it. KubeRay's autoscaler runs in its own container and does not
    publish limits: any size is assumed to be possible, and `ray status` reports if it is not.
    """
    config = ray_internals.get_cluster_config()
    if config is not None and config.node_group_configs:
        groups = config.node_group_configs
        return AutoscalingLimits(
            [(dict(g.resources), math.inf if g.max_count < 0 else g.max_count) for g in groups]
        )
    limits = _read_autoscaler_limits()
    if limits is None:
        return ANYTHING if _has_kuberay_autoscaler() else None
    workers = [(kind["resources"], kind["max"]) for kind in limits["types"].values()]
    if workers and not any(resources for resources, _ in workers):
        return _limits_of_static_workers(sum(number for _, number in workers))
    return AutoscalingLimits(workers, math.inf if limits["max"] is None else limits["max"], limits["head"])


def _limits_of_static_workers(workers: int) -> AutoscalingLimits | None:
    """Machines from a list report their resources only when they have joined; after that the cluster is complete."""
    return ANYTHING if len(nodes()) <= workers else None


def launches() -> tuple[bool, str]:
    """Return whether the autoscaler is starting machines, and why its latest attempt failed; "" if none did."""
    try:
        status = ray_internals.get_cluster_status(ray.get_runtime_context().gcs_address)
    except Exception:  # depends on the autoscaler's version, and only a message needs it
        return False, ""
    starting = bool(status.pending_launches or status.pending_nodes)
    if not status.failed_launches:
        return starting, ""
    failed = max(status.failed_launches, key=lambda launch: launch.failed_ts_s or 0)
    kind = failed.ray_node_type_name
    details = _last_node_launch_error(kind) or failed.details or "see monitor.log on the head"
    return starting, f"{kind} did not start: {' '.join(details.split())[:400]}"


def _last_node_launch_error(kind: str) -> str:
    """Return the cloud's last answer for a type of node, if this is the head. Ray's status leaves it out."""
    with (
        contextlib.suppress(OSError, AttributeError, ImportError),
        open(Path(ray_internals.global_node.get_logs_dir_path(), "monitor.log"), "rb") as log,
    ):
        log.seek(max(0, log.seek(0, os.SEEK_END) - LOG_TAIL))
        lines = log.read().decode(errors="replace")
        answers = re.findall(rf"Failed to launch \d+ nodes of type {re.escape(kind)}: (.+)", lines)
        return answers[-1] if answers else ""
    return ""


def _read_autoscaler_limits() -> dict[str, Any] | None:
    with contextlib.suppress(OSError, yaml.YAMLError, AttributeError, TypeError, ValueError, RecursionError):
        return node_report_script.autoscaler(ray.get_runtime_context().gcs_address)
    return None


def _has_kuberay_autoscaler() -> bool:
    """True on the head of a KubeRay cluster with an autoscaler: Ray's own monitor does not run on it."""
    if KUBERAY not in os.environ:
        return False
    context = ray.get_runtime_context()
    head = any("node:__internal_head__" in node for node in nodes(context.get_node_id()))
    return head and not node_report_script.monitors(context.gcs_address)


def count_bundle_sets_that_fit(bundles: list[Bundle], may_grow: bool = True) -> float:
    """Return how often the cluster holds these bundles, which begin with the largest.

    Of the machines that it may add, those with GPUs count for work on CPUs only if no others can hold it.
    """
    largest = bundles[0]
    capacity = float(sum(bundles_per_node(largest, node) for node in nodes()))
    most = growth() if may_grow else None
    if most:
        plain = replace(most, kinds=[kind for kind in most.kinds if not kind[0].get("GPU")])
        capacity = max(capacity, (plain if plain.kinds and plain.holds(bundles) else most).room_for(largest))
    return capacity / len(bundles)


def holds(nodes: list[dict[str, float]], bundles: list[Bundle]) -> bool:
    """Return whether otherwise empty nodes hold these bundles, which begin with the largest."""
    left = [dict(node) for node in nodes]
    for bundle, alike in itertools.groupby(bundles):
        missing = len(list(alike))
        for node in left:
            number = min(missing, bundles_per_node(bundle, node))
            node.update({kind: node.get(kind, 0) - number * amount for kind, amount in bundle.items()})
            missing -= number
        if missing:
            return False
    return True


def describe_bundles(bundles: list[Bundle]) -> str:
    """Return bundles as text, such as "3 x (1 GPU, 4 CPU) and 1 x (0.5 GPU, 2 CPU)"."""
    words = lambda bundle: ", ".join(f"{v:g} {k}" for k, v in bundle.items())
    if len(bundles) == 1:
        return words(bundles[0])
    return " and ".join(
        f"{len(list(alike))} x ({words(bundle)})" for bundle, alike in itertools.groupby(bundles)
    )


def count_free_gpus() -> int:
    """Return the number of GPUs that no work has reserved."""
    return int(ray.available_resources().get("GPU", 0) + 1e-6)


def describe_free() -> str:
    """Return the free CPUs and GPUs as text."""
    free = ray.available_resources()
    return f"free: {free.get('CPU', 0):g} CPUs, {free.get('GPU', 0):g} GPUs"
