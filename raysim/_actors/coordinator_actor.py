"""A run's coordinator in a Ray actor. A plain class, which ``run_on_ray.py`` wraps for Ray and polls for events."""

# ruff: noqa: E402 (a new actor imports this module first, and ``preload`` must come before torch)
from __future__ import annotations

from raysim._core.machine.fast_imports import preload

preload("raysim._exchange.channel.run_client_function", "raysim.rules")

from pathlib import Path
from typing import TYPE_CHECKING, Any

from torch import Tensor

from raysim._actors.cluster import start_local_ray
from raysim._actors.snapshot import code_snapshot, run_exit_handlers
from raysim._actors.snapshot.change_detection import VariableChecksums
from raysim._actors.transport import wrap_for_ray
from raysim._coordinator.invariants.compare_runs import Observed
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.listeners.ray_metrics import Telemetry, name_of
from raysim._coordinator.replay.short_work import ShortWork
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_outcome import RunOutcome
from raysim._core.warning_categories import ReproducibilityWarning, reissue_warnings
from raysim._experiment import config
from raysim._report.events import Ended, Event, Ready, RoundDone, Warned

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


class _WatchingLog(EventLog):
    """Warns if the server's code changes a variable, which client actors then lack."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__()
        parts = (
            part
            for part in config.own_parts(simulation)
            if part.where.startswith(("rule", "selection", "probes"))
        )
        self._code = {part.where: part.thing for part in parts}
        self._checksums: VariableChecksums | None = None

    def on_event(self, event: Event, run: Any = None) -> None:
        """Compare after rounds 1, 2, 4, ... and the last, beginning once the data have filled their caches."""
        is_due = isinstance(event, Ended) or (isinstance(event, RoundDone) and event.round.bit_count() == 1)
        if isinstance(event, Ready) and self._code:
            self._checksums = VariableChecksums(self._code, code_snapshot.current_sources())
        elif is_due and self._checksums and (name := self._checksums.find_changed_variable()):
            self._checksums = None
            super().on_event(Warned.of(code_snapshot.CHANGED.format(name), ReproducibilityWarning))
        super().on_event(event, run)


class CoordinatorActor:
    """Runs experiments one after another. One of its two threads runs the experiment, the other answers requests."""

    def __init__(self) -> None:
        start_local_ray.unblock_signals_for_children()

    def ready(self) -> bool:
        """Return True: the actor has started."""
        return True

    def prepare(
        self,
        simulation: Simulation,
        place: Path | str | None,
        resume: bool,
        reserved: Any = None,
        expected: Observed | None = None,
    ) -> None:
        """Store the arguments of the next call of ``run``.

        Args:
            simulation: the experiment.
            place: the run's folder, a path or a URL; None to write nothing.
            resume: resume the run in that folder.
            reserved: resources for client actors, if already reserved.
            expected: what a small copy of the experiment gives in the user's program, if that was tried.
        """
        self.simulation, self.place, self.resume, self.reserved = simulation, place, resume, reserved
        self.expected = expected
        self.log = (
            _WatchingLog(simulation)
            if simulation.placement.actors and code_snapshot.job_has_user_code()
            else EventLog()
        )
        self.telemetry = Telemetry(name_of(place, simulation.name))

    def run(self) -> RunOutcome:
        """Run the prepared experiment to its end, and return the outcome, wrapped for transport through Ray."""
        start_local_ray.unblock_signals_for_children()
        with self.log.forward_warnings():
            reissue_warnings(code_snapshot.variable_mismatch_warnings())
        try:
            with code_snapshot.job_call_context():
                if self.expected:
                    ShortWork(self.simulation, self.expected).require_same_result()
                outcome = drive_run(
                    self.simulation, self.place, self.resume, self.log, self.telemetry, self.reserved
                )
        finally:
            run_exit_handlers.flush_files()
        parameters = outcome.module.parameters() if outcome.module is not None else ()
        tensors = [value for value in outcome.server.parts() if isinstance(value, Tensor)]
        return wrap_for_ray(outcome, [*tensors, *parameters])

    def events_since(self, number: int) -> list[Event]:
        """Return the events after the first ``number``."""
        return self.log.since(number)

    def stop(self) -> None:
        """Stop after the current round, with a checkpoint."""
        self.log.stop()
