"""Runs an experiment in a coordinator actor on Ray, and follows it from this process.

With client actors the coordinator needs no CPU of its own and runs on this process's node, where the run's folder is.
Without them it trains the clients itself and reserves CPUs (and a GPU, if the placement has one): on this node if the
folder is a path, anywhere in the cluster if it is a URL. Ray removes all actors when this process ends.
"""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import ray
from ray.exceptions import OutOfMemoryError, RayActorError, RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy

from raysim.core.placement import Placement
from raysim.core.plugin import ConfigError
from raysim.files.file_systems import reason
from raysim.report.events import Waiting
from raysim.runtime.actors import actor_pool, waiting_actors
from raysim.runtime.actors.coordinator_actor import CoordinatorActor
from raysim.runtime.actors.local_fleet import HostLost
from raysim.runtime.actors.transport import carried
from raysim.runtime.actors.waiting_actors import Started
from raysim.runtime.cluster import placement_groups, reserving
from raysim.runtime.events import STOP, Watch, interruptible
from raysim.runtime.outcome import Outcome
from raysim.stored import checkpoint

if TYPE_CHECKING:
    from raysim.simulation import Simulation

PERIOD = 0.2  # seconds between requests for the coordinator's events


class CoordinatorLost(HostLost):
    """The coordinator died, usually with its node; the message describes the run's folder and how to resume."""


def run(simulation: Simulation, place: Path | str | None, again: bool, watch: Watch) -> Outcome:
    """Run an experiment in a coordinator actor, and pass its events on.

    Args:
        simulation: the experiment.
        place: the run's folder, a path or a URL; None to write nothing.
        again: continue the run in that folder.
        watch: called with each event.

    Raises:
        ConfigError: the cluster does not have the resources that the run needs.
        CoordinatorLost: the coordinator died.
    """
    _require_shared(place)
    placement = simulation.placement
    tell = lambda text: watch(Waiting(text))
    folder = place.resolve() if isinstance(place, Path) else place
    placement_groups.connect(placement)
    started = waiting_actors.take(placement) or _started(placement, place, tell)
    coordinator, theirs = started.coordinator, None
    if placement.actors:
        theirs = replace(started.reserved, own=False, again=started.may_wait)
    try:
        _await_start(coordinator, tell)
        ray.get(coordinator.prepare.remote(carried(simulation), folder, again, theirs))
        outcome = _watched(coordinator, place, watch)
    except BaseException as error:
        started.end()
        if isinstance(error, RayError) and (reason := placement_groups.start_failure(error)):
            raise ConfigError(f"The coordinator cannot start: {reason}") from None
        if not isinstance(error, (RayActorError, OutOfMemoryError)):
            raise
        raise CoordinatorLost(_lost(place, error)) from None
    waiting_actors.wait(started)
    return outcome


def _started(placement: Placement, place: Path | str | None, tell: reserving.Tell) -> Started:
    """Reserve resources for a coordinator and its client actors, and start them.

    This process reserves them, since a coordinator that is killed would not release its own.
    """
    if placement.actors:
        reserved = placement_groups.reserve(placement, tell)
    else:
        reserved = placement_groups.Reserved(placement_groups.reserve_process(placement, place, tell))
    begun = time.time()
    try:
        coordinator = ray.remote(**_options(placement, reserved))(CoordinatorActor).remote()
        # They import torch while the coordinator does, and while it loads the data.
        reserved = replace(reserved, actors=actor_pool.start_all(placement, reserved))
    except BaseException:
        reserved.release()
        raise
    return Started(coordinator, reserved, placement, begun=begun)


def _require_shared(place: Path | str | None) -> None:
    if str(place).startswith("memory://"):
        raise ConfigError(
            f"The folder {place} is in this process's memory, and the run is in another process. Use a path or other "
            "storage, or run without Ray (placement.actors: 0, no address)."
        )


def _options(placement: Placement, reserved: placement_groups.Reserved) -> dict[str, Any]:
    """Return the coordinator's Ray options, with one thread that runs and one that answers."""
    if placement.actors:
        here = ray.get_runtime_context().get_node_id()
        strategy: Any = NodeAffinitySchedulingStrategy(here, soft=False)
        return {"num_cpus": 0, "max_concurrency": 2, "scheduling_strategy": strategy}
    assert reserved.group is not None
    strategy = PlacementGroupSchedulingStrategy(reserved.group, placement_group_bundle_index=0)
    gpus = 1 if placement.device == "cuda" else 0
    return {
        "num_cpus": placement.process_cpus,
        "num_gpus": gpus,
        "max_concurrency": 2,
        "scheduling_strategy": strategy,
    }


def _watched(coordinator: Any, place: Path | str | None, watch: Watch) -> Outcome:
    """Forward events until the run ends; return its outcome, or raise its error."""
    ended = coordinator.run.remote()
    seen, pending, last = 0, None, False
    with interruptible(lambda: coordinator.stop.remote()):
        try:
            while True:
                done, _ = ray.wait([ended], timeout=PERIOD)
                if pending is None:
                    pending, last = coordinator.events_since.remote(seen), bool(done)
                if not ray.wait([pending], timeout=PERIOD)[0]:
                    continue  # the machine is busy
                for event in ray.get(pending):
                    seen += 1
                    if watch(event) is STOP:
                        coordinator.stop.remote()
                pending = None
                if last:
                    return ray.get(ended)
        except RayTaskError as error:
            raise _own(error, place) from None


def _own(error: RayTaskError, place: Path | str | None) -> BaseException:
    """Return the error that the run raised. A Ray error means that other actors failed, not the coordinator."""
    cause = error.cause
    if not isinstance(cause, RayError):
        return cause
    return HostLost(f"The cluster caused the run to fail: {reason(cause)}. {checkpoint.resume_advice(place)}")


def _await_start(coordinator: Any, tell: reserving.Tell) -> None:
    """Wait until the actor answers, which takes long on a busy machine."""
    first, waited = coordinator.ready.remote(), 0.0
    while not ray.wait([first], timeout=reserving.EACH)[0]:
        waited += reserving.EACH
        if waited >= placement_groups.START:
            raise RuntimeError(
                f"The coordinator has not started within {waited:.0f} s. See `ray status` and the node's logs."
            )
        tell("waiting for the coordinator to start")
    try:
        ray.get(first)
    except RayTaskError as error:
        raise error.cause from None


def _lost(place: Path | str | None, error: Exception) -> str:
    what = f"The coordinator of the run died, possibly with its node ({type(error).__name__})."
    return f"{what} {checkpoint.resume_advice(place)}"
