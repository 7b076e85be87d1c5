"""Trains a group of runs to its end in a process of the pool, with checkpoints on the driver's node."""

from __future__ import annotations

import contextlib
import json
import shutil
import tempfile
import warnings
from collections.abc import Sequence
from pathlib import Path

import pandas as pd

from raysim._clients.hardware.gpu_memory import empty_cache_on_exit
from raysim._clients.hardware.malloc_tuning import reusing_memory
from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator import job_task_context
from raysim._coordinator.launch import needs_coordinator_actor
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.replay.repeating import Request, Trace
from raysim._coordinator.run_folder.checkpoint_timer import CheckpointTimer
from raysim._core.files.fsspec_storage import reason
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment import secret_noise
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, read_run_folder
from raysim._experiment.storage.manifest import CheckpointError
from raysim._jobs.stored_runs import place_in_this_process, repeat_alone
from raysim._jobs.trial_checkpoints import STATE
from raysim._report.headline_metric import is_personalised_run, metrics_table

from .eligibility import differences, stackable_groups as stackable_groups
from .merge_hyperparameters import NotStackable
from .population import Population, Progress
from .run_group import RunGroup, Tell, advice_from_event
from .splittable_stacks import can_split_bit_exactly


def _run_in_actor(simulation: Simulation, tell: Tell) -> pd.DataFrame:
    """Only a folder brings the key of a private run back from the actor, and the run is repeated with that key."""
    advise = lambda event: [tell(line) for line in advice_from_event(event)]
    if not secret_noise.is_private(simulation):
        return simulation.run(None, progress=False, on_event=advise).uninterrupted().metrics
    with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
        table = simulation.run(folder, progress=False, on_event=advise).uninterrupted().metrics
        table.attrs[KEY] = json.dumps(read_run_folder.read_status(Path(folder))[KEY])
    return table


@empty_cache_on_exit()
def run_group(
    simulations: Sequence[Simulation],
    tell: Tell,
    watch: Progress | None = None,
    folder: Path | None = None,
    may_divide: bool = False,
) -> list[pd.DataFrame]:
    """Return the metrics of one experiment, or of several that train as a stack, with checkpoints in a folder.

    With ``may_divide`` they train as a divisible stack if they can, even if there is only one.
    """
    first = simulations[0].replaced(loggers=())
    if len(simulations) == 1 and needs_coordinator_actor(first.placement, None):
        return [_run_in_actor(first, tell)]
    divisible = may_divide and can_split_bit_exactly(simulations)
    population = Population(simulations, divisible=divisible) if divisible or len(simulations) > 1 else None
    if population:
        population.require_gain()
    group = RunGroup(population or [first], tell, watch, is_alone=True)
    with contextlib.closing(group), reusing_memory():
        train_to_end(group, folder)
        if population and population.prepared.unused:
            tell(population.prepared.unused)
        if len(simulations) == 1 and watch:
            watch(1.0)
        tables = [metrics_table(rows, is_personalised_run(first)) for rows in group.curves]
        for table, digests in zip(tables, group.digests, strict=True):
            table.attrs[KEY] = json.dumps(digests)  # pandas copies a text faster
        return tables


@use_torch_defaults()
def train_to_end(group: RunGroup, folder: Path | None) -> None:
    """Train to the end, resuming from the folder's checkpoint if it has one. Save periodically, and on Ctrl-C.

    Args:
        group: the runs to train.
        folder: the checkpoint folder on the driver's node; None for no checkpoints.

    Raises:
        KeyboardInterrupt: the job was stopped.
    """
    first = group.simulations[0]
    timer = CheckpointTimer(first.checkpoint_seconds if folder else 0)
    is_stopping = job_task_context.STOPPING.is_set
    with threads(first.placement.threads):
        if folder:
            _load_checkpoint(group, folder / STATE)
        while "stopped" in group.advance(pauses=lambda: timer.due or is_stopping()):
            if folder:
                with timer.time_checkpoint():
                    _save_checkpoint(group, folder / STATE)
            if is_stopping():
                raise KeyboardInterrupt(f"The run was stopped after round {group.round}.")


def _load_checkpoint(group: RunGroup, source: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raysim-") as copy:
        try:
            if job_task_context.driver:
                job_task_context.driver.receive(source, Path(copy))
                source = Path(copy)
            if file_io.list_folder(source):
                group.load(source)
        except (CheckpointError, FileNotFoundError):
            # It is stale, or its upload was cut short. Restarting from round 0 gives the same results.
            group.close()


def _save_checkpoint(group: RunGroup, target: Path) -> None:
    heartbeat.run_checks()
    try:
        with tempfile.TemporaryDirectory(prefix="raysim-") as written:
            group.save(Path(written))
            if job_task_context.driver:
                job_task_context.driver.send(Path(written), target)
            else:
                partial = Path(shutil.copytree(written, file_io.temporary_name(target)))
                shutil.rmtree(target, ignore_errors=True)
                partial.replace(target)
    except (OSError, ConfigError, CheckpointError) as error:
        # The disk is full, or a rule's state cannot be serialised.
        warnings.warn(f"A trial has no checkpoint: {reason(error)}.", InfrastructureWarning, stacklevel=2)


def repeat_as_stored(request: Request) -> list[Trace]:
    """Repeat stored runs in the stack that they trained in, if they did and still can; else one by one."""
    name, _, size = (request.digests or {}).get("stack", ("", 0, 0))
    simulations = place_in_this_process(request)
    with contextlib.suppress(NotStackable), threads(simulations[0].placement.threads):
        if size == len(simulations):
            stack = Population(simulations, divisible=name == "divisible").begin(0)
            for trial in stack.trials:
                request.perturb(trial.coordinator)
            stack.advance(request.rounds, pauses=request.is_late)
            stack.release()
            if len(stack.trials) == size:
                return [request.trace(trial.coordinator) for trial in stack.trials]
    return repeat_alone(request)


def describe_vectorised_group(simulations: Sequence[Simulation]) -> str:
    """Return a line about experiments that have trained together."""
    paths = ", ".join(differences(simulations)) or "nothing"
    return f"{len(simulations)} runs were vectorised: they differ in {paths} alone."


def describe_group_failure(number: int, error: Exception) -> str:
    """Return a line about experiments whose stack has raised an error."""
    is_refusal = isinstance(error, NotStackable)
    reason = str(error) if is_refusal else f"their vectorised group failed ({type(error).__name__}: {error})"
    return f"{number} experiments run one by one: {reason}."
