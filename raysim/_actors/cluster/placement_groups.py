"""Join a Ray cluster, and reserve its CPUs and fractions of GPUs for a run's actors."""

from __future__ import annotations

import contextlib
import logging
import math
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayActorError, RayError, RaySystemError, RayTaskError
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy

from raysim._actors.cluster import capacity, reservations, start_local_ray, unreserved_placement
from raysim._actors.cluster.bundles import Bundle, actor_bundles, actors_per_bundle, process_bundle
from raysim._actors.cluster.unreserved_placement import ActorSlot
from raysim._clients.hardware import memory_estimate
from raysim._coordinator.listeners.events import preserve_signal_handlers
from raysim._core.machine import portable_kernels
from raysim._core.machine.usable_cores import cores
from raysim._core.placement import IN_JOB, Placement
from raysim._core.plugin import ConfigError

ACTOR = 0.15e9  # minimum private memory of an idle actor, in bytes
KNOCK = 10.0  # seconds to wait for a cluster's first response
END = 6  # last lines of a node's traceback to show
START = 300.0  # seconds for actors to start: each imports torch, and small machines start many at once


# ---- joining ---


@preserve_signal_handlers()
def connect(placement: Placement, imports: Sequence[str] = ()) -> None:
    """Join the cluster at ``placement.address``, keep the one already joined, or start Ray on this machine.

    Within a job, the default is the job's cluster. For ``imports``, see ``start_local_ray.start``.

    Raises:
        ConfigError: nothing answers at the address, or this process has joined another cluster.
    """
    if ray.is_initialized():
        _require_same_cluster(placement)
        return
    # Ray's future default, without which it warns.
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")
    address = placement.address or ("auto" if IN_JOB in os.environ else None)
    if address is None:
        _require_memory_for_actors(placement)
        start_local_ray.start(math.ceil(placement.actors * placement.cpus_per_actor), imports)
        return
    require_reachable_address(address)
    try:
        ray.init(address=address, log_to_driver=False, logging_level=logging.ERROR)
    except (ValueError, ConnectionError) as error:
        raise ConfigError(
            f"There is no Ray cluster at placement.address {address!r}: {error}. Use auto, or host:port as printed "
            "by `ray start --head`, or omit the address to start Ray on this machine."
        ) from None


def _require_memory_for_actors(placement: Placement) -> None:
    memory_estimate.require_enough_memory(
        f"Placement.actors is {placement.actors:,}: that many processes on this machine",
        ACTOR * placement.actors,
        f"Use one per core ({cores()}), or a cluster.",
    )


def require_reachable_address(address: str) -> None:
    """Check that something listens at host:port. Ray itself would try silently for many minutes.

    Raises:
        ConfigError: nothing listens at the address.
    """
    host, colon, port = address.removeprefix("ray://").rpartition(":")
    if not colon or not port.isdigit():
        return  # "auto", "local"
    try:
        socket.create_connection((host, int(port)), timeout=KNOCK).close()
    except (OSError, OverflowError) as error:
        raise ConfigError(
            f"No Ray cluster answers at placement.address {address!r} ({error}). Start one with `ray start --head` and "
            "use the address it prints, or omit the address to start Ray on this machine."
        ) from None


def _require_same_cluster(placement: Placement) -> None:
    """Refuse an address other than that of the cluster which this process has joined."""
    host, colon, port = (placement.address or "").rpartition(":")
    if not colon or not port.isdigit() or IN_JOB in os.environ:
        return
    joined = ray.get_runtime_context().gcs_address
    joined_worker, _, number = joined.rpartition(":")
    if port != number or not _resolve_host_addresses(host) & _resolve_host_addresses(joined_worker):
        raise ConfigError(
            f"placement.address is {placement.address!r}, but this process has joined the Ray cluster at {joined}. "
            "Call ray.shutdown() first, use another process, or omit the address to stay on that cluster."
        )


def _resolve_host_addresses(name: str) -> set[str]:
    """All addresses of a host: Ray replaces 127.0.0.1 by the machine's own."""
    with contextlib.suppress(OSError):
        addresses = {str(info[4][0]) for info in socket.getaddrinfo(name, None)} | {name}
        here = {"127.0.0.1", "::1", ray.util.get_node_ip_address()}
        return addresses | here if addresses & here else addresses
    return {name}


def actor_start_failure_reason(error: Exception) -> str:
    """Return why an actor could not start, with the end of its traceback; "" if it died for another reason."""
    unreadable = isinstance(error, RayTaskError) and isinstance(error.cause, RaySystemError)  # its arguments
    if not unreadable and not (isinstance(error, RayActorError) and error.actor_init_failed):
        return ""
    lines = [line.rstrip() for line in str(error).splitlines() if line.strip()]
    return (
        f"{lines[-1].strip()}. Every node needs the packages that the experiment uses, including raysim and your own "
        "code; raysim doctor --address compares them. The node reported:\n" + "\n".join(lines[-END:])
    )


def inline_bytes() -> int:
    """Return the size up to which an array should travel with the call itself."""
    return int(0.9 * int(os.environ.get(start_local_ray.DIRECT, 100_000)))


# ---- reserving ---


@dataclass(frozen=True)
class ActorReservation:
    """Bundles reserved for an experiment's client actors.

    Args:
        group: the placement group; None if the actors need none.
        first: index of the first bundle for the actors.
        own: whether to remove the group with the actors.
        again: whether to keep the actors alive for another run.
        actors: handles of client actors that were started ahead of the experiment.
        seats: the place of each actor, if the group does not have the bundles of ``actor_bundles``.
    """

    group: PlacementGroup | None
    first: int = 0
    own: bool = True
    again: bool = False
    actors: tuple[Any, ...] = ()
    seats: tuple[ActorSlot, ...] = ()

    def has_same_group_and_slots(self, other: ActorReservation) -> bool:
        """Return True if both have the same room."""
        return (self.group and self.group.id, self.seats) == (other.group and other.group.id, other.seats)

    def release(self) -> None:
        """Free the resources."""
        if self.own and self.group:
            with contextlib.suppress(RayError):  # the cluster is gone
                ray.util.remove_placement_group(self.group)


_lent: list[ActorReservation] = []


@contextmanager
def lend_placement_group(first: int, again: bool = False) -> Iterator[None]:
    """Within this context, client actors use this process's own placement group, from bundle ``first`` on.

    With ``again`` they stay for the next run.
    """
    group = ray.util.get_current_placement_group()
    assert group is not None, "this process is in no placement group"
    _lent.append(ActorReservation(group, first, own=False, again=again))
    try:
        yield
    finally:
        _lent.pop()


def lent_reservation() -> ActorReservation | None:
    """Return the room of ``lend_placement_group``; None outside that context."""
    return _lent[-1] if _lent else None


def reserve(placement: Placement, tell: reservations.Tell) -> ActorReservation:
    """Reserve room for the client actors, or return room that this process has already.

    That is room lent to them, or this process's own placement group if it is large enough, as in a user's trial of Ray
    Tune. On a Ray that raysim started, actors on CPUs reserve nothing: they may wait for a next run, while the user's
    own tasks need the CPUs.

    Args:
        placement: the resources that the actors need.
        tell: called with progress messages.

    Raises:
        ConfigError: the cluster can never provide it, or nothing became free in time.
    """
    if _lent:
        return _lent[-1]
    group = unreserved_placement.inherited_placement_group()
    if group and (inside := unreserved_placement.slots_in_placement_group(group, placement)):
        return ActorReservation(group, own=False, seats=inside)
    if (
        start_local_ray.is_ray_started_by_raysim()
        and not placement.gpus_per_actor
        and len(capacity.nodes()) == 1
    ):
        _require_memory_for_actors(placement)
        return ActorReservation(None, seats=unreserved_placement.slots_on_current_node(placement.actors))
    try:
        return ActorReservation(reserve_actors(placement, tell))
    except ConfigError as error:
        if not group:
            raise
        raise ConfigError(
            f"{error} This process's own placement group, {capacity.describe_bundles(group.bundle_specs)}, is too "
            f"small for the actors: add {capacity.describe_bundles(actor_bundles(placement))} to it, in Ray Tune by "
            "tune.with_resources."
        ) from None


def reserve_actors(placement: Placement, tell: reservations.Tell) -> PlacementGroup:
    """Return a new placement group for the client actors; see ``reserve``."""
    return reservations.reserve(
        actor_bundles(placement),
        placement.wait,
        tell,
        lambda growth: _cluster_too_small_message(placement, growth),
    )


def require_capacity(placement: Placement, needs: list[Bundle]) -> None:
    """Refuse a run whose client actors, or whose one process, the cluster can never hold."""
    if placement.actors:
        reservations.require_feasible_bundles(
            needs, lambda growth: _cluster_too_small_message(placement, growth)
        )
    else:
        reservations.require_feasible_bundles(
            needs, lambda growth: _no_fitting_node_message(needs[0], None, growth)
        )


def node_id_for_folder(place: Path | str | None) -> str | None:
    """Return the id of the node that has a folder, which is this one; None if any node can write it."""
    return ray.get_runtime_context().get_node_id() if isinstance(place, Path) else None


def reserve_single_process(
    placement: Placement,
    place: Path | str | None,
    tell: reservations.Tell,
    bundle: Bundle | None = None,
) -> PlacementGroup:
    """Reserve room for a run without client actors: its threads, and a GPU if it asks for one.

    Args:
        placement: the resources that the run needs.
        place: the run's folder; a path binds the run to this node.
        tell: called with progress messages.
        bundle: what to reserve instead.

    Raises:
        ConfigError: the cluster can never provide it, or nothing became free in time.
    """
    needs = bundle or process_bundle(placement)
    refuse = lambda growth: _no_fitting_node_message(needs, place, growth)
    return reservations.reserve([needs], placement.wait, tell, refuse, node_id_for_folder(place))


def _no_fitting_node_message(needs: Bundle, place: Path | str | None, growth: str) -> str:
    here = node_id_for_folder(place)
    nodes = capacity.nodes(here)
    most = {kind: max((n.get(kind, 0) for n in nodes), default=0) for kind in needs}
    where = f"this node, which has the folder {place}," if here else "the largest node of the cluster"
    advice = "Use fewer threads" + (", give the folder as a URL," if here else "")
    return (
        f"The run needs {capacity.describe_bundles([needs])} on one node, but {where} has "
        f"{capacity.describe_bundles([most])}{growth}. {advice} or set placement.actors to 1 or more."
    )


def _cluster_too_small_message(placement: Placement, growth: str) -> str:
    wanted, have = actor_bundles(placement), ray.cluster_resources()
    for kind in ("GPU", "CPU"):
        need = sum(b.get(kind, 0) for b in wanted)
        if need > have.get(kind, 0) + 1e-9:
            return _resource_shortage_message(placement, kind, need, have.get(kind, 0), growth)
    nodes = [{kind: node.get(kind, 0) for kind in ("CPU", "GPU")} for node in capacity.nodes()]
    return (
        f"The placement needs {capacity.describe_bundles(wanted)}, each on one node, but the cluster's nodes have "
        f"{'; '.join(capacity.describe_bundles([node]) for node in nodes)}{growth}. Use fewer or smaller actors."
    )


def _resource_shortage_message(placement: Placement, kind: str, need: float, have: float, growth: str) -> str:
    each = placement.cpus_per_actor if kind == "CPU" else placement.gpus_per_actor
    field = "cpus_per_actor" if kind == "CPU" else "gpus_per_actor"
    advice = f"Use fewer actors or a smaller {field}."
    if kind == "GPU" and have == 0:
        advice = "Leave gpus_per_actor at 0 to use CPUs, or join a cluster with GPUs (placement.address)."
        if start_local_ray.is_ray_started_by_raysim():
            from raysim._clients.hardware.gpu_memory import explain_missing_gpu  # imports torch

            growth += f": {explain_missing_gpu()}"
    return (
        f"{placement.actors} actors with {field}={each:g} need {need:g} {kind}s, but the cluster has {have:g}{growth}. "
        f"{advice}"
    )


def patience(placement: Placement) -> float:
    """Return the seconds to wait for actors to start, including a replacement for a lost node."""
    return START + max(placement.wait, reservations.GROW if capacity.growth() else 0.0)


def actors_on_lost_nodes(placement: Placement, reserved: ActorReservation) -> set[int]:
    """Return the client actors whose reserved room was on a node that is lost, and has not found another."""
    if reserved.group is None:
        return set()
    node_of = ray.util.placement_group_table(reserved.group).get("bundles_to_node_id", {})
    lost = {bundle for bundle, node in node_of.items() if not node}
    return {i for i in range(placement.actors) if _slot_of_actor(placement, reserved, i).bundle in lost}


def _slot_of_actor(placement: Placement, reserved: ActorReservation, i: int) -> ActorSlot:
    share = actors_per_bundle(placement)
    return reserved.seats[i] if reserved.seats else ActorSlot(reserved.first + i // share)


def options(placement: Placement, reserved: ActorReservation, i: int) -> dict[str, Any]:
    """Return the Ray options of client actor ``i``."""
    seat = _slot_of_actor(placement, reserved, i)
    threads = str(placement.threads or max(1, int(placement.cpus_per_actor)))
    variables = {"OMP_NUM_THREADS": threads, "MKL_NUM_THREADS": threads, **portable_kernels.variables()}
    if seat.bundle is None:
        cpus, gpus, strategy = 0.0, 0.0, NodeAffinitySchedulingStrategy(seat.node, soft=False)
        if seat.gpu:
            variables |= {
                "CUDA_VISIBLE_DEVICES": seat.gpu,
                "RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES": "1",
            }
    else:
        assert reserved.group is not None
        cpus, gpus = placement.cpus_per_actor, placement.gpus_per_actor
        strategy = PlacementGroupSchedulingStrategy(reserved.group, placement_group_bundle_index=seat.bundle)
    return {
        "num_cpus": cpus,
        "num_gpus": gpus,
        "max_restarts": 0,  # the pool starts replacements itself, and gives them their state
        "scheduling_strategy": strategy,
        "runtime_env": {"env_vars": variables},
    }
