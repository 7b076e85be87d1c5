"""The run's process: opens the folder, prepares the experiment, starts its hosts, runs the rounds and closes all.

That process is the user's own or a coordinator actor; ``launch.py`` decides.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from raysim.core import vectors
from raysim.engine.allocator import give_back, reusing_memory
from raysim.engine.fused.cache import is_filled
from raysim.engine.gpu_memory import emptying_cache
from raysim.engine.threads import threads
from raysim.engine.torch_defaults import torch_defaults
from raysim.network.shared_state import NeedsPlainCopies, SharedState, StateChanged
from raysim.report.events import Ready, Timed, Waiting, Warned
from raysim.runtime import footprint, restarts
from raysim.runtime.actors.local_fleet import HostLost, LocalFleet, NoHosts
from raysim.runtime.coordinator import Coordinator
from raysim.runtime.device_advice import advice, computes
from raysim.runtime.events import EventLog, Watch
from raysim.runtime.folder.reader_corrections import text_to_resume_on
from raysim.runtime.folder.round_meaning import with_rounds_as_begun
from raysim.runtime.folder.run_folder import RunFolder, RunRecord
from raysim.runtime.outcome import Outcome
from raysim.runtime.prepare import Prepared, prepare
from raysim.runtime.telemetry import Telemetry
from raysim.simulation import Simulation
from raysim.stored import checkpoint
from raysim.stored.manifest import CheckpointError

LATE = (
    "Local training first changes the model's '{}' in round {}, so the run begins again and shares it from the start. "
    "To save that time, make it a trainable parameter where you create the model, and freeze it in Local.train."
)
AUDITED = "An audit by plain PyTorch has failed after round {}, so the run begins again."


@emptying_cache()
@torch_defaults()
def conduct(
    simulation: Simulation,
    place: Path | str | None = None,
    resume: bool = False,
    log: EventLog | None = None,
    telemetry: Telemetry | None = None,
    reserved: Any = None,
) -> Outcome:
    """Run an experiment until it ends, is stopped or diverges.

    Args:
        simulation: the experiment.
        place: the run's folder, a path or a URL; None to write nothing.
        resume: continue the run in that folder.
        log: receives events, and signals when the run should stop.
        telemetry: exports Ray metrics; on Ray only.
        reserved: resources for client actors, if they are reserved already (see ``placement_groups.py``).

    Raises:
        ConfigError: the experiment does not fit its data, this machine or the folder.
        HostLost: client actors died repeatedly.
        CheckpointError: the folder cannot be written.
    """
    log = log or EventLog()
    with ExitStack() as stack:
        stack.enter_context(threads(simulation.placement.threads))
        folder = coordinator = None
        try:
            with log.warnings_added():
                folder = None if place is None else RunFolder(place, resume)
                stack.callback(_close, folder, log)
                last = folder.open(simulation) if folder else None
                read = text_to_resume_on(place or "", simulation, last)
                begun = with_rounds_as_begun(simulation, last)
            known = last.manifest if last else {}
            state = restarts.NOTHING
            while True:
                with log.warnings_added():
                    with restarts.sharing(state):
                        ready = prepare(begun, known, read)
                    if folder and state is restarts.NOTHING:
                        folder.record_origin(ready)
                    elif folder:
                        folder.begin_again()
                    coordinator = _started(ready, log, folder, telemetry, reserved)
                ended = _attempt(coordinator, stack.enter_context(ExitStack()))
                if isinstance(ended, Outcome):
                    return ended
                state = ended
                known = {}
                read = None
                reserved = _after_attempt(reserved)
        except BaseException as error:
            if folder and not isinstance(error, CheckpointError):  # that one cannot be written
                if folder.running:
                    with log.warnings_added():
                        folder.on_error(error, coordinator)
                elif not resume:
                    folder.withdraw()
            if isinstance(error, HostLost):
                raise HostLost(f"{error} The run gives up. {checkpoint.resume_advice(place)}") from None
            raise


def _attempt(coordinator: Coordinator, stack: ExitStack) -> Outcome | SharedState:
    """Return a run's outcome, and leave its hosts to the stack; or close them, and return what to begin again with."""
    stack.callback(coordinator.fleet.close)
    stack.enter_context(reusing_memory())
    vectors.reuse(True)
    stack.callback(vectors.reuse, False)
    try:
        with coordinator.log.warnings_added():
            coordinator.begin()
        return coordinator.run()
    except StateChanged as changed:
        if round := coordinator.server.round:
            is_audit = isinstance(changed, NeedsPlainCopies)
            text = AUDITED.format(round) if is_audit else LATE.format(changed.name, round + 1)
            coordinator.log.on_event(Warned(text))
        stack.close()
        return changed.state


def _after_attempt(reserved: Any) -> Any:
    """Return the reserved resources without their actors, which have ended unless they wait for another run."""
    return replace(reserved, actors=()) if reserved and not reserved.again else reserved


def coordinator_of(simulation: Simulation, watch: Watch | None = None) -> Coordinator:
    """Prepare an experiment and start its hosts; return the coordinator, which writes no folder.

    The caller closes the hosts with ``coordinator.fleet.close()``.

    Args:
        simulation: the experiment.
        watch: called with each event; None to keep events in ``coordinator.log``.
    """
    log = EventLog(watch)
    with log.warnings_added():
        return _started(prepare(simulation), log)


def _started(
    ready: Prepared,
    log: EventLog,
    record: RunRecord | None = None,
    telemetry: Telemetry | None = None,
    reserved: Any = None,
) -> Coordinator:
    """Start the hosts, time execution forms if the experiment asks for it, and return the coordinator."""
    if ready.form == "fused" and not is_filled():
        log.on_event(Waiting("compiling local training for this machine, which takes some 15 seconds, once"))
    fleet = start_fleet(ready, log, reserved)
    if fleet.form != ready.setup.form:
        ready = ready.running_as(fleet.form)
    try:
        needed = _memory(ready, fleet)
        if ready.form == "fastest":
            ready = _in_fastest_form(ready, fleet, log)
    except BaseException:
        fleet.close()
        raise
    coordinator = Coordinator(ready, fleet, log, record, *([telemetry] if telemetry else []))
    if ready.large:
        give_back()
    coordinator.tell(_ready(ready, fleet, needed, resumed=record is not None and record.last is not None))
    return coordinator


def start_fleet(ready: Prepared, log: EventLog, reserved: Any = None) -> Any:
    """Start the hosts of an experiment's clients: this process, or client actors.

    Args:
        ready: the prepared experiment.
        log: receives events while waiting for the cluster.
        reserved: resources for client actors; None to reserve them.
    """
    place = ready.simulation.placement
    if place.actors == 0:
        return LocalFleet(ready.setup, ready.device)
    from raysim.runtime.actors.ray_fleet import RayFleet  # imports Ray

    def waiting(text: str) -> None:
        if log.stopping:
            raise NoHosts("The run was stopped while it waited for client actors.")
        log.on_event(Waiting(text))

    return RayFleet.start(ready.setup, place, waiting, reserved)


def _memory(ready: Prepared, fleet: Any) -> int:
    """Check the memory that a large model on CPUs will take on this machine, and return it; 0 for other runs."""
    if not ready.large or ready.device != "cpu":
        return 0
    return footprint.checked(ready, sum(fleet.pool.near) if ready.simulation.placement.actors else 0)


def _in_fastest_form(ready: Prepared, fleet: Any, log: EventLog) -> Prepared:
    """Return the experiment in the execution form that trains its first block fastest."""
    seconds = fleet.choose_form(ready.forms, ready.plan(0))
    log.on_event(Timed(seconds, fleet.form))
    return ready.running_as(fleet.form)


def _ready(ready: Prepared, fleet: Any, memory: int, resumed: bool) -> Ready:
    return Ready(
        ready.shards.number,
        ready.cohort,
        ready.P,
        ready.form,
        ready.largest_block,
        int(ready.shards.start_N[-1]),
        ready.simulation.rounds,
        computes(ready, fleet.kernels),
        list(advice(ready, resumed)),
        memory,
    )


def _close(folder: RunFolder | None, log: EventLog) -> None:
    if folder:
        with log.warnings_added():
            folder.close()
