"""Checkpoints of runs that have no folder of their own, such as trials. They are stored on the driver's node."""

from __future__ import annotations

import hashlib
import shutil
import tempfile
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator import job_task_context
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.listeners.events import EventLog, Watch
from raysim._coordinator.replay.digests import Digests
from raysim._coordinator.run_driver import reuse_memory
from raysim._coordinator.run_folder.checkpoint_timer import CheckpointTimer
from raysim._core.files.fsspec_storage import reason
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning, WarningRecord
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io
from raysim._experiment.storage.manifest import CheckpointError, Damaged, parse_json
from raysim._report.events import STOP, Event, RoundDone, Warned

FOLDER = ".checkpoints"
"""The subfolder for checkpoints, which a sweep or a search of regimes has while some of its runs are unfinished."""
FACTS = "trial.json"
STATE = "state"


class Resumable(Protocol):
    """One run, or a vectorised batch of runs, that can be paused, saved and restored after any round."""

    @property
    def round(self) -> int:
        """The number of completed rounds."""
        ...

    def advance(self, pauses: Callable[[], bool]) -> bool:
        """Train to the end, or until ``pauses()`` is true after a round; return whether all runs have ended."""
        ...

    def save(self, root: Path) -> None:
        """Write the state into an empty folder."""

    def load(self, root: Path) -> None:
        """Continue from what ``save`` wrote; raise ``CheckpointError`` if that is damaged."""

    def close(self) -> None:
        """Free the memory, and forget all progress."""


def checkpoint_folder(root: Path | None, identity: str) -> Path | None:
    """Return the folder below ``root`` for the runs with this identity. The checkpoint is its subfolder ``STATE``."""
    return root and root / FOLDER / hashlib.sha256(identity.encode()).hexdigest()[:24]


def remove_checkpoints(root: Path) -> None:
    """Delete the checkpoints of all unfinished runs in a job's folder."""
    shutil.rmtree(root / FOLDER, ignore_errors=True)


@use_torch_defaults()
def train_to_end(work: Resumable, simulation: Simulation, folder: Path | None) -> None:
    """Train to the end, resuming from the folder's checkpoint if it has one. Save periodically, and on Ctrl-C.

    Args:
        work: the runs to train.
        simulation: the experiment of one of these runs, for its ``threads`` and ``checkpoint_seconds``.
        folder: the checkpoint folder on the driver's node; None for no checkpoints.

    Raises:
        KeyboardInterrupt: the job was stopped.
    """
    timer = CheckpointTimer(simulation.checkpoint_seconds if folder else 0)
    is_stopping = job_task_context.STOPPING.is_set
    with threads(simulation.placement.threads):
        if folder:
            _load_checkpoint(work, folder / STATE)
        while not work.advance(lambda: timer.due or is_stopping()):
            if folder:
                with timer.time_checkpoint():
                    _save_checkpoint(work, folder / STATE)
            if is_stopping():
                raise KeyboardInterrupt(f"The run was stopped after round {work.round}.")


def _load_checkpoint(work: Resumable, source: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raysim-") as copy:
        try:
            if job_task_context.driver:
                job_task_context.driver.receive(source, Path(copy))
                source = Path(copy)
            if file_io.list_folder(source):
                work.load(source)
        except (
            CheckpointError,
            FileNotFoundError,
        ):  # an upload was cut short; restarting from round 0 gives the same results
            work.close()


def _save_checkpoint(work: Resumable, target: Path) -> None:
    heartbeat.run_checks()
    try:
        with tempfile.TemporaryDirectory(prefix="raysim-") as written:
            work.save(Path(written))
            if job_task_context.driver:
                job_task_context.driver.send(Path(written), target)
            else:
                partial = Path(shutil.copytree(written, file_io.temporary_name(target)))
                shutil.rmtree(target, ignore_errors=True)
                partial.replace(target)
    except (
        OSError,
        ConfigError,
        CheckpointError,
    ) as error:  # a full disk, or a rule's state that cannot be serialised
        warnings.warn(f"A trial has no checkpoint: {reason(error)}.", InfrastructureWarning, stacklevel=2)


def read_trial_metadata(root: Path, **kinds: type) -> dict[str, Any]:
    """Read the metadata that a trial wrote beside its checkpoints. ``kinds`` gives the type of each required key.

    Raises:
        CheckpointError: the file is damaged.
    """
    try:
        facts = parse_json(file_io.text(root, FACTS) or "")
    except (Damaged, ConfigError) as error:
        raise CheckpointError(f"{root}/{FACTS} cannot be read: {error}.") from None
    if not all(isinstance(facts.get(name), kind) for name, kind in kinds.items()):
        raise CheckpointError(f"{root}/{FACTS} does not hold what a trial writes.")
    return facts


class ResumableSingleRun:
    """One experiment as a ``Resumable``. Its results are identical to those of ``Simulation.run``.

    Args:
        simulation: the experiment.
        watch: called with each event.
        undoes_rows: whether per-client state is rolled back after a round that exceeds a budget. False saves copying
            that state, and is correct if no evaluation reads it.
    """

    def __init__(self, simulation: Simulation, watch: Watch, undoes_rows: bool = True) -> None:
        self._undoes_rows = undoes_rows
        self._simulation = simulation
        self._watch = watch
        self._log = EventLog(self._on_event)
        self._pauses = lambda: False
        self._warnings: list[WarningRecord] = []
        self._begun: IncrementalRun | None = None

    def _on_event(self, event: Event) -> object:
        self._watch(event)
        if isinstance(event, Warned):  # issued later, because the run would catch the warning again here
            self._warnings.append(event.record)
        return STOP if isinstance(event, RoundDone) and self._pauses() else None

    @property
    def _incremental_run(self) -> IncrementalRun:
        self._begun = self._begun or IncrementalRun(self._simulation, self._log, reuse_memory)
        return self._begun

    @property
    def round(self) -> int:
        """The number of completed rounds."""
        return self._incremental_run.server.round

    @property
    def curves(self) -> list[list[dict[str, Any]]]:
        """The rows of metrics so far, as a list of one run."""
        return [self._incremental_run.rows]

    @property
    def digests(self) -> list[Digests | None]:
        """What a repetition is compared with, as a list of one run."""
        return [self._incremental_run.coordinator.final_digests()]

    def advance(self, pauses: Callable[[], bool]) -> bool:
        """See ``Resumable``."""
        self._pauses = pauses
        self._log.stopping = False
        self._incremental_run.coordinator.undoes_rows = self._undoes_rows
        status = self._incremental_run.advance().status
        while self._warnings:
            self._warnings.pop(0).warn(stacklevel=2)
        return status != "stopped"

    def save(self, root: Path) -> None:
        """See ``Resumable``."""
        self._incremental_run.save(root)

    def load(self, root: Path) -> None:
        """See ``Resumable``."""
        self._incremental_run.load(root)

    def close(self) -> None:
        """See ``Resumable``."""
        if self._begun:
            self._begun.close()
        self._begun = None
