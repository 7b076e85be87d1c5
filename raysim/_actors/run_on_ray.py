"""Runs an experiment in a coordinator actor on Ray, and follows it from this process.

With client actors the coordinator needs no CPU of its own and runs on this process's node, where the run's folder is.
Without them it trains the clients itself and reserves CPUs (and a GPU, if the placement has one): on this node if the
folder is a path, anywhere in the cluster if it is a URL. Ray removes all actors when this process ends.

If the coordinator dies, another one continues from the last checkpoint.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import ray
import torch
from ray.exceptions import OutOfMemoryError, RayActorError, RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy

from raysim._actors import actor_pool, warm_actors
from raysim._actors.cluster import placement_groups, reservations
from raysim._actors.cluster.bundles import process_bundle
from raysim._actors.cluster.node_survey import SEEING
from raysim._actors.coordinator_actor import CoordinatorActor
from raysim._actors.snapshot import code_snapshot
from raysim._actors.transport import wrap_for_ray
from raysim._actors.warm_actors import StartedActors
from raysim._coordinator.coordinator import RETRIES
from raysim._coordinator.invariants.compare_runs import Observed
from raysim._coordinator.listeners.events import STOP, Watch, stop_gracefully_on_signal
from raysim._coordinator.replay.short_work import do_short_work
from raysim._coordinator.run_folder import mark_crashed_runs
from raysim._coordinator.run_outcome import RunOutcome
from raysim._coordinator.worker_group import HostLost
from raysim._core.files.fsspec_storage import reason
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.user_code.source_snapshot import FrozenModuleSources
from raysim._core.user_code.user_error_tracebacks import remote_error_to_raise
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.storage import checkpoint, file_io
from raysim._experiment.storage.manifest import STATUS
from raysim._report.events import Event, Saved, Waiting, Warned

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

PERIOD = 0.2  # seconds between requests for the coordinator's events
FOR_FIGURES = ("pandas", "matplotlib.figure", "matplotlib.backends.backend_agg")
"""What this process imports to draw the learning curves of a run with a folder."""


class CoordinatorLost(HostLost):
    """The coordinator died, usually with its node; the message describes the run's folder and how to resume."""


def run(simulation: Simulation, place: Path | str | None, again: bool, watch: Watch) -> RunOutcome:
    """Run an experiment in a coordinator actor, and pass its events on.

    Args:
        simulation: the experiment.
        place: the run's folder, a path or a URL; None to write nothing.
        again: continue the run in that folder.
        watch: called with each event.

    Raises:
        ConfigError: the cluster does not have the resources that the run needs.
        CoordinatorLost: the coordinator died repeatedly, or there is no node for another.
    """
    _reject_in_memory_folder(place)
    with code_snapshot.taken(simulation, is_single=True) as begun:
        return _run_to_end(_RunSupervisor(simulation, place, again, watch), begun.sources)


def _run_to_end(follower: _RunSupervisor, sources: FrozenModuleSources) -> RunOutcome:
    placement = follower.simulation.placement
    user_files = {"", *(file for file, _ in sources.files.values())} if sources.words else set()
    placement_groups.connect(placement, imports=FOR_FIGURES if follower.place else ())
    started = warm_actors.take(placement) or _start_actors(
        placement, _reserve_resources(placement, follower.place, follower.tell)
    )
    try:
        while (outcome := follower.attempt(started)) is None:
            started.kill()
            started = _start_actors(placement, started.reserved)
    except BaseException as error:
        if not isinstance(error, (KeyboardInterrupt, HostLost)):  # after these, the actors may not reply
            started.own_files.update(user_files)
        started.end()
        raise
    started.own_files.update(user_files)
    warm_actors.wait(started)
    return outcome


class _RunSupervisor:
    """Forwards a run's events, and decides on a restart if its coordinator dies. Arguments are as for ``run``."""

    def __init__(self, simulation: Simulation, place: Path | str | None, again: bool, watch: Watch) -> None:
        self.simulation = simulation
        self.place = place
        self.again = again
        self.watch = watch
        self.stopping = False
        self.losses = 0  # since the last checkpoint

    @functools.cached_property
    def _short_work(self) -> Observed | None:
        """Computed while the actors start."""
        return next((each.expected for each in do_short_work([self.simulation])), None)

    def tell(self, text: str) -> None:
        """Emit a ``Waiting`` event with a text that says what the run waits for."""
        self.watch(Waiting(text))

    def attempt(self, started: StartedActors) -> RunOutcome | None:
        """Return the run's outcome; None if this coordinator died, and another one should continue."""
        location = self.place
        folder = location.resolve() if isinstance(location, Path) else location
        actor_reservation = None
        if started.placement.actors:
            actor_reservation = replace(started.reserved, own=False, again=started.can_stay_warm)
        sent = code_snapshot.attach_job_snapshot(wrap_for_ray(self.simulation))
        expected = self._short_work
        try:
            self._await_coordinator_start(started)
            ray.get(started.coordinator.prepare.remote(sent, folder, self.again, actor_reservation, expected))
            return self._forward_events(started.coordinator)
        except RayError as error:
            if why := placement_groups.actor_start_failure_reason(error):
                raise ConfigError(f"The coordinator cannot start: {why}") from None
            if not isinstance(error, (RayActorError, OutOfMemoryError)):
                raise
            self._handle_coordinator_death(error)
            return None

    def _handle_coordinator_death(self, error: RayError) -> None:
        """Record that the coordinator died, and prepare the next attempt or raise ``CoordinatorLost``."""
        what = f"The coordinator of the run died, possibly with its node ({type(error).__name__})."
        mark_crashed_runs.mark_crashed_run_as_ended(
            self.place, "stopped" if self.stopping else "failed", what
        )
        self.losses += 1
        if self.stopping or self.losses > RETRIES:
            raise CoordinatorLost(f"{what} {checkpoint.resume_advice(self.place)}") from None
        self.again |= self.place is not None and file_io.content(self.place, STATUS) is not None
        self.watch(
            Warned.of(f"{what} Another one continues from the last checkpoint.", InfrastructureWarning)
        )

    def _await_coordinator_start(self, started: StartedActors) -> None:
        """Wait until the actor answers, which takes long on a busy machine, or if it needs a new node."""
        placement = started.placement
        group = None if placement.actors else started.reserved.group
        for_node = reservations.ResourceWait([process_bundle(placement)], placement.wait, self.tell)
        first = started.coordinator.ready.remote()
        waited = 0
        while not ray.wait([first], timeout=1)[0]:
            if group and not reservations.is_placed_on_live_nodes(group):
                try:
                    for_node.check()
                except ConfigError as error:
                    raise CoordinatorLost(f"{error} {checkpoint.resume_advice(self.place)}") from None
                continue
            waited += 1
            if waited >= placement_groups.START:
                raise RuntimeError(
                    f"The coordinator has not started within {waited} s. See `ray status` and the node's logs."
                )
            if waited % reservations.EACH < 1:
                self.tell("waiting for the coordinator to start")
        try:
            ray.get(first)
        except RayTaskError as error:
            raise error.cause from None

    def _forward_events(self, coordinator: Any) -> RunOutcome:
        """Forward events until the run ends; return its outcome, or raise its error."""

        def stop() -> None:
            self.stopping = True
            coordinator.stop.remote()

        ended = coordinator.run.remote()
        with stop_gracefully_on_signal(stop):
            try:
                for event in _poll_coordinator_events(coordinator, ended):
                    if isinstance(event, Saved):
                        self.losses = 0
                    if self.watch(event) is STOP:
                        stop()
                return ray.get(ended)
            except RayTaskError as error:
                raised = remote_error_to_raise(_unwrap_run_error(error, self.place))
                raise raised from raised.__cause__


def _reserve_resources(
    placement: Placement, place: Path | str | None, tell: reservations.Tell
) -> placement_groups.ActorReservation:
    """Reserve a run's resources. This process does so, since they must outlast a coordinator that is killed."""
    if placement.actors:
        return placement_groups.reserve(placement, tell)
    return placement_groups.ActorReservation(placement_groups.reserve_single_process(placement, place, tell))


def _start_actors(placement: Placement, reserved: placement_groups.ActorReservation) -> StartedActors:
    """Start a coordinator and its client actors."""
    begun = time.time()
    try:
        coordinator = ray.remote(**_coordinator_actor_options(placement, reserved))(CoordinatorActor).remote()
        # They import torch while the coordinator does, and while it loads the data.
        reserved = replace(reserved, actors=actor_pool.start_client_actors(placement, reserved))
    except BaseException:
        reserved.release()
        raise
    return StartedActors(coordinator, reserved, placement, begun=begun)


def _reject_in_memory_folder(place: Path | str | None) -> None:
    if str(place).startswith("memory://"):
        raise ConfigError(
            f"The folder {place} is in this process's memory, and the run is in another process. Use a path or other "
            "storage, or run without Ray (placement.actors: 0, no address)."
        )


def _coordinator_actor_options(
    placement: Placement, reserved: placement_groups.ActorReservation
) -> dict[str, Any]:
    """Return the coordinator's Ray options, with one thread for the run and one for requests for events."""
    options: dict[str, Any] = {"max_concurrency": 2}
    # The script may build its network on a GPU, which older versions of Ray would hide.
    if torch.cuda.is_available():
        options["runtime_env"] = SEEING
    if placement.actors:
        here = ray.get_runtime_context().get_node_id()
        strategy: Any = NodeAffinitySchedulingStrategy(here, soft=False)
        return options | {"num_cpus": 0, "scheduling_strategy": strategy}
    assert reserved.group is not None
    strategy = PlacementGroupSchedulingStrategy(reserved.group, placement_group_bundle_index=0)
    gpus = 1 if placement.device == "cuda" else 0
    return options | {"num_cpus": placement.process_cpus, "num_gpus": gpus, "scheduling_strategy": strategy}


def _poll_coordinator_events(coordinator: Any, ended: Any) -> Iterator[Event]:
    """Yield a coordinator's events, until the call that runs it has ended."""
    seen, pending, last = 0, None, False
    while pending is not None or not last:
        done, _ = ray.wait([ended], timeout=PERIOD)
        if pending is None:
            pending = coordinator.events_since.remote(seen)
            last = bool(done)
        if ray.wait([pending], timeout=PERIOD)[0]:  # otherwise the machine is busy
            events = ray.get(pending)
            seen += len(events)
            pending = None
            yield from events


def _unwrap_run_error(error: RayTaskError, place: Path | str | None) -> BaseException:
    """Return the error that the run raised. A Ray error means that other actors failed, not the coordinator."""
    cause = error.cause
    if not isinstance(cause, RayError):
        return cause
    return HostLost(f"The cluster caused the run to fail: {reason(cause)}. {checkpoint.resume_advice(place)}")
