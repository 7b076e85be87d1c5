"""Drives one run: opens its folder, prepares the experiment, starts the workers, runs the rounds and cleans up.

This happens in the user's process or in a coordinator actor; ``launch.py`` decides.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from raysim._clients.hardware.gpu_memory import empty_cache_on_exit
from raysim._clients.hardware.malloc_tuning import release_freed_memory, reusing_memory
from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network.buffers_and_frozen_weights import (
    ExtraStateTensors,
    NeedsPlainCopies,
    StateChanged,
)
from raysim._clients.numba_kernels.cache_folder import is_filled
from raysim._coordinator import restart_on_changed_buffers
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
from raysim._coordinator.listeners.events import EventLog, Watch
from raysim._coordinator.listeners.ray_metrics import Telemetry
from raysim._coordinator.preparation import memory_checks
from raysim._coordinator.preparation.device_advice import describe_training_hardware, idle_hardware_advice
from raysim._coordinator.preparation.settings_from_checkpoint import ResumeChoices, read_resume_choices
from raysim._coordinator.preparation.time_backends import time_backends
from raysim._coordinator.prepare import PreparedExperiment, prepare
from raysim._coordinator.replay.resuming import require_fitting_checkpoint
from raysim._coordinator.run_folder.writer import RunFolder, RunRecord
from raysim._coordinator.run_outcome import RunOutcome
from raysim._coordinator.worker_group import HostLost, LocalWorkerGroup, NoHosts
from raysim._core.interfaces import Dataset
from raysim._core.machine import mmap_tensor_pool
from raysim._core.user_code import reset_components
from raysim._core.warning_categories import PerformanceWarning
from raysim._experiment import secret_noise
from raysim._experiment.config.writing import user_objects_in_rounds
from raysim._experiment.migrations.data_readers import load_as_begun
from raysim._experiment.migrations.resumed_runs import migrate_experiment
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import checkpoint
from raysim._experiment.storage.manifest import CheckpointError
from raysim._experiment.storage.refuse_changed_experiment import read_run_start_record
from raysim._report.events import Ready, Timed, Waiting, Warned

T = TypeVar("T")
LATE = (
    "Local training first changes the model's '{}' in round {}, so the run begins again and shares it from the start. "
    "To save that time, make it a trainable parameter where you create the model, and freeze it in Local.train."
)
WRITTEN_LATE = (
    "The rule first writes the model's '{}' in round {}, so the run begins again and shares it from the start. To save "
    "that time, write it in the first round too."
)
AUDITED = "An audit by plain PyTorch has failed after round {}, so the run begins again."


@empty_cache_on_exit()
@use_torch_defaults()
def drive_run(
    simulation: Simulation,
    place: Path | str | None = None,
    resume: bool = False,
    log: EventLog | None = None,
    telemetry: Telemetry | None = None,
    reserved: Any = None,
) -> RunOutcome:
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
        folder = run = None
        try:
            with log.forward_warnings():
                folder = None if place is None else RunFolder(place, resume)
                stack.callback(_close_run_folder, folder, log)
                last = folder.open(simulation) if folder else None
                begun = migrate_experiment(simulation, last)
                began = read_run_start_record(place) if resume and place is not None else None
                if began or last:
                    begun = secret_noise.with_stored_key(begun, began and began.origin)
                read = load_as_begun(begun, last)
            run = RunDriver(begun, log, folder, telemetry, reserved, reuse_memory)
            stack.callback(run.close)
            run.start(read_resume_choices(last.manifest) if last else None, read)
            return run.advance()
        except BaseException as error:
            if folder and not isinstance(error, CheckpointError):  # after which the folder cannot be written
                if folder.running:
                    with log.forward_warnings():
                        folder.on_error(error, run and run.coordinator)
                elif not resume:
                    folder.withdraw()
            if isinstance(error, HostLost):
                raise HostLost(f"{error} The run gives up. {checkpoint.resume_advice(place)}") from None
            raise


@contextlib.contextmanager
def reuse_memory() -> Iterator[None]:
    """Cache freed memory and the server's vectors between rounds. Use it only if the run is alone in its process."""
    with reusing_memory():
        mmap_tensor_pool.set_vector_caching(True)
        try:
            yield
        finally:
            mmap_tensor_pool.set_vector_caching(False)


class RunDriver:
    """Drives one run: prepares it, starts its workers, and runs its rounds.

    It restarts if training changes a buffer that clients did not share yet.

    Args:
        simulation: the experiment.
        log: receives events, and signals when the run should stop.
        folder: the run's open folder; None to write nothing.
        telemetry: exports Ray metrics.
        reserved: resources for client actors, if they are reserved already.
        while_running: returns a context that lasts as long as the workers.
    """

    coordinator: Coordinator
    """The coordinator of the latest attempt; set by ``start``."""
    calls_evaluation_function = True
    """See ``Coordinator``."""

    def __init__(
        self,
        simulation: Simulation,
        log: EventLog,
        folder: RunFolder | None = None,
        telemetry: Telemetry | None = None,
        reserved: Any = None,
        while_running: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        self._simulation = secret_noise.with_key(simulation)  # a restart keeps the key
        self._log = log
        self._folder = folder
        self._telemetry = telemetry
        self._reserved = reserved
        self._while_running = while_running
        self._workers = ExitStack()
        self._found = (
            restart_on_changed_buffers.NOTHING
        )  # the tensors that abandoned attempts saw training change
        self._has_workers = self._gave_up = False

    def start(
        self,
        resumed: ResumeChoices | None = None,
        read: Dataset | None = None,
        found: ExtraStateTensors = restart_on_changed_buffers.NOTHING,
    ) -> None:
        """Start the workers, and evaluate the initial model or restore the folder's checkpoint; see ``prepare``."""
        self._found = found
        self._run_with_restarts(lambda: self._prepare_and_start(resumed, read), again=lambda: None)

    @use_torch_defaults()
    def advance(self, rounds: int | None = None) -> RunOutcome:
        """Run to the end, or at most so many more rounds. The outcome's status is "stopped" if rounds are left."""
        until = self._simulation.rounds if rounds is None else self.coordinator.server.round + max(0, rounds)
        run = lambda: self.coordinator.run(until - self.coordinator.server.round)
        return self._run_with_restarts(run, again=run)

    def close(self) -> None:
        """Release the workers."""
        self._has_workers = False
        self._workers.close()

    def _run_with_restarts(self, work: Callable[[], T], again: Callable[[], T]) -> T:
        """Return ``work()``. If training changes a tensor not yet shared, restart at round 0 and return ``again()``.

        A failed audit restarts the run in the same way.
        """

        def attempt(found: ExtraStateTensors) -> T:
            if not self._gave_up:
                return work()
            self._found = found
            self._prepare_and_start(None, None)
            return again()

        return restart_on_changed_buffers.retry_on_new_shared_state(attempt, self._found, self._give_up)

    def _prepare_and_start(self, resumed: ResumeChoices | None, read: Dataset | None) -> None:
        """Prepare the experiment, start its workers and coordinator, and evaluate or restore the model."""
        parts = user_objects_in_rounds(self._simulation)
        if resumed is None:
            reset_components.restore_component_attributes(parts)
        self._workers.enter_context(reset_components.track_attribute_changes(parts))
        with self._log.forward_warnings():
            prepared = prepare(
                self._simulation, resumed, read, self._found, try_rule=why_rule_may_fail_on_gpu
            )
            if self._folder and self._gave_up:
                self._folder.set_aside_all_checkpoints()
            elif self._folder:
                self._folder.record_or_verify_fingerprints(prepared)
            self._gave_up = False
            self.coordinator = _start_coordinator(
                prepared, self._log, self._folder, self._telemetry, self._reserved
            )
            self.coordinator.calls_evaluation_function = self.calls_evaluation_function
            self._workers.callback(self.coordinator.worker_group.close)
            self._has_workers = True
        self._workers.enter_context(self._while_running())
        with self._log.forward_warnings():
            if self._folder:
                require_fitting_checkpoint(self.coordinator, self._folder)
            self.coordinator.begin()

    def _give_up(self, changed: StateChanged) -> None:
        """Close the workers before a restart, and warn of the rounds lost. Re-raise if no workers have started."""
        if not self._has_workers:
            raise changed
        if round := self.coordinator.server.round:
            is_audit = isinstance(changed, NeedsPlainCopies)
            late = WRITTEN_LATE if changed.name in changed.state.written else LATE
            text = AUDITED.format(round) if is_audit else late.format(changed.name, round + 1)
            self._log.on_event(Warned.of(text, PerformanceWarning))
        self.close()
        self._gave_up = True
        # The reserved actors ended with the workers, unless they are kept for another run.
        if self._reserved and not self._reserved.again:
            self._reserved = replace(self._reserved, actors=())


def start_standalone_coordinator(
    simulation: Simulation,
    watch: Watch | None = None,
    found: ExtraStateTensors = restart_on_changed_buffers.NOTHING,
) -> Coordinator:
    """Prepare an experiment and start its workers; return the coordinator, which writes no folder.

    The caller closes the workers with ``coordinator.worker_group.close()``.

    Args:
        simulation: the experiment.
        watch: called with each event; None to keep events in ``coordinator.log``.
        found: see ``prepare``.
    """
    log = EventLog(watch)
    with log.forward_warnings():
        return _start_coordinator(prepare(simulation, found=found, try_rule=why_rule_may_fail_on_gpu), log)


def _start_coordinator(
    prepared: PreparedExperiment,
    log: EventLog,
    record: RunRecord | None = None,
    telemetry: Telemetry | None = None,
    reserved: Any = None,
) -> Coordinator:
    """Start the workers, time execution backends if the experiment asks for it, and return the coordinator."""
    if prepared.backend == "fused" and not is_filled():
        log.on_event(Waiting("compiling local training for this machine, which takes some 15 seconds, once"))
    worker_group = start_worker_group(prepared, log, reserved)
    if worker_group.backend != prepared.setup.backend:
        prepared = prepared.with_backend(worker_group.backend)
    try:
        needed = _check_large_model_memory(prepared, worker_group)
        if prepared.backend == "fastest" or len(prepared.backends) > 1:
            prepared = _switch_to_fastest_backend(prepared, worker_group, log)
    except BaseException:
        worker_group.close()
        raise
    coordinator = Coordinator(prepared, worker_group, log, record, *([telemetry] if telemetry else []))
    if prepared.large:
        release_freed_memory()
    coordinator.tell(
        _make_ready_event(
            prepared, worker_group, needed, resumed=record is not None and record.last is not None
        )
    )
    return coordinator


def start_worker_group(prepared: PreparedExperiment, log: EventLog, reserved: Any = None) -> Any:
    """Start the workers of an experiment's clients: this process, or client actors.

    Args:
        prepared: the prepared experiment.
        log: receives events while waiting for the cluster.
        reserved: resources for client actors; None to reserve them.
    """
    placement = prepared.simulation.placement
    if placement.actors == 0:
        return LocalWorkerGroup(prepared.setup, prepared.device)
    from raysim._actors.ray_worker_group import RayWorkerGroup  # imports Ray

    def report_waiting(text: str) -> None:
        if log.stopping:
            raise NoHosts("The run was stopped while it waited for client actors.")
        log.on_event(Waiting(text))

    return RayWorkerGroup.start(prepared.setup, placement, report_waiting, reserved)


def _check_large_model_memory(prepared: PreparedExperiment, worker_group: Any) -> int:
    """Check the memory that a large model on CPUs will take on this machine, and return it; 0 for other runs."""
    if not prepared.large or prepared.device != "cpu":
        return 0
    near = sum(worker_group.pool.near) if prepared.simulation.placement.actors else 0
    return memory_checks.check_peak_memory(prepared.peak_memory(near), prepared.network.P)


def _switch_to_fastest_backend(
    prepared: PreparedExperiment, worker_group: Any, log: EventLog
) -> PreparedExperiment:
    """Return the experiment with the fastest of its ``backends``; without times, with the one that its workers have."""
    found = time_backends(prepared, worker_group)
    if found.fastest:
        worker_group.set_backend(found.fastest)
        log.on_event(Timed(found.seconds, found.fastest, found.is_remembered))
    return prepared.with_backend(worker_group.backend)


def _make_ready_event(prepared: PreparedExperiment, worker_group: Any, memory: int, resumed: bool) -> Ready:
    return Ready(
        prepared.shards.number,
        prepared.cohort,
        prepared.P,
        prepared.backend,
        prepared.largest_block,
        int(prepared.shards.start_N[-1]),
        prepared.simulation.rounds,
        describe_training_hardware(prepared, worker_group.kernels),
        list(idle_hardware_advice(prepared, resumed)),
        memory,
        on_local_gpu=prepared.device == "cuda" and not prepared.simulation.placement.actors,
        channels_last=prepared.channels_last,
    )


def _close_run_folder(folder: RunFolder | None, log: EventLog) -> None:
    if folder:
        with log.forward_warnings():
            folder.close()
