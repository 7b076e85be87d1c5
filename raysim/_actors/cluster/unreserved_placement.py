"""Places of client actors for which raysim reserves nothing: in the caller's placement group, or on its node."""

from __future__ import annotations

import math
from typing import NamedTuple

import ray
from ray.util.placement_group import PlacementGroup

from raysim._actors.cluster.bundles import Bundle, bundles_per_node
from raysim._core.placement import Placement


class ActorSlot(NamedTuple):
    """The place of one client actor.

    Args:
        bundle: index of the bundle whose resources it takes; None if it takes none from Ray.
        node: id of its node, if it has no bundle.
        gpu: the GPU that it then uses, as in CUDA_VISIBLE_DEVICES; "" for none.
    """

    bundle: int | None
    node: str = ""
    gpu: str = ""


def inherited_placement_group() -> PlacementGroup | None:
    """Return the placement group that is meant for this process's actors, such as that of a trial of Ray Tune."""
    inside = ray.is_initialized() and ray.get_runtime_context().should_capture_child_tasks_in_placement_group
    return ray.util.get_current_placement_group() if inside else None


def slots_on_current_node(actors: int) -> tuple[ActorSlot, ...]:
    """Return seats on this node that hold no CPUs, and so keep no other task waiting."""
    return (ActorSlot(None, ray.get_runtime_context().get_node_id()),) * actors


def slots_in_placement_group(group: PlacementGroup, placement: Placement) -> tuple[ActorSlot, ...]:
    """Return a seat for each actor in this process's own group; () if the group is too small.

    Actors take the free part of the bundles first, and then what this process holds, since it only waits for them.
    """
    context = ray.get_runtime_context()
    held = {kind: context.get_assigned_resources().get(kind, 0.0) for kind in ("CPU", "GPU")}
    free = [dict(bundle) for bundle in group.bundle_specs]
    own = next(bundle for bundle in free if all(bundle.get(k, 0) >= v - 1e-4 for k, v in held.items()))
    own.update({kind: max(0.0, own.get(kind, 0) - amount) for kind, amount in held.items()})
    seats = [
        ActorSlot(i)
        for i, bundle in enumerate(free)
        for _ in range(count_actors_in_bundle(bundle, placement))
    ]
    gpus = context.get_accelerator_ids()["GPU"] if placement.gpus_per_actor else []
    for i in range(count_actors_in_bundle(held, placement)):
        seats.append(ActorSlot(None, context.get_node_id(), gpus[i % len(gpus)] if gpus else ""))
    return tuple(seats[: placement.actors]) if len(seats) >= placement.actors else ()


def count_actors_in_bundle(bundle: Bundle, placement: Placement) -> int:
    """Return how many actors these resources hold, if none lies across two GPUs."""
    by_cpus = bundles_per_node({"CPU": placement.cpus_per_actor}, bundle)
    if not placement.gpus_per_actor:
        return by_cpus
    part, whole = math.modf(bundle.get("GPU", 0))
    on = lambda share: bundles_per_node({"GPU": placement.gpus_per_actor}, {"GPU": share})
    return min(by_cpus, int(whole) * on(1.0) + on(part))
