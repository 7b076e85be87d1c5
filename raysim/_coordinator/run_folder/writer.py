"""Writes a run's folder, from the start of the run to its end. A folder behind a URL has the same files.

experiment.yaml      the experiment with every field, and the versions that ran it
run.json             the run's status, and digests of its files (see _experiment/storage/manifest.py)
model.json           names and shapes of the parameters
frozen.safetensors   weights and buffers that are not trained, or their digests (see storage/frozen_weights.py)
data_notes.json      what was done to the data, if their class reports that
data_outline.json    shapes of the examples, and sizes and names of the clients (see storage/data_metadata.py)
owner.json           the process that writes here (see _experiment/storage/folder_lock.py)
metrics.jsonl        a line for each evaluated round
metrics.parquet      the same as a table, at the end
clients.parquet      results by client, if they are measured
cohorts.parquet      the clients of each round, if they are recorded; it may run ahead of the last checkpoint
clients.log          later rows of these two tables, until the run ends (see _experiment/storage/table_logs.py)
cohorts.log
checkpoints/         see _experiment/storage/checkpoint.py
figures/             learning curves
loggers.json         the run's names in loggers (see listeners/logger_listener.py)
study_variant.json   which variant of a study the run is (see _jobs/study/colours.py)
"""

from __future__ import annotations

import contextlib
import dataclasses
import io
import json
import os
import shutil
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

from pyarrow import ArrowException

from raysim._clients.hardware import hardware_fingerprint
from raysim._clients.hardware.malloc_tuning import release_freed_memory
from raysim._clients.neural_network.buffers_and_frozen_weights import special_dtype_keys
from raysim._coordinator.listeners import heartbeat
from raysim._coordinator.preparation import preparation_cache
from raysim._coordinator.replay.digests import KEY, Digests
from raysim._coordinator.run_folder import cohort_table, resume_checks
from raysim._core.files.check_folder_names import command
from raysim._core.files.fsspec_storage import StorageError, reason, storage_error_advice
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.user_code.record_comparison import replace_records
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.config.diff_experiments import CodeChange
from raysim._experiment.migrations.resumed_runs import migrate_tensors
from raysim._experiment.stop_rules import Ending, written
from raysim._experiment.storage import (
    checkpoint,
    file_io,
    folder_lock,
    frozen_weights,
    manifest,
    provenance,
    read_run_folder,
)
from raysim._experiment.storage.checkpoint import Checkpoint
from raysim._experiment.storage.client_checkpoints_at_url import RemoteRowFile
from raysim._experiment.storage.data_metadata import data_outline_json
from raysim._experiment.storage.manifest import (
    CLIENTS,
    COHORTS,
    EXPERIMENT,
    LAYERS,
    METRICS,
    NOTES,
    OUTLINE,
    STATUS,
    CheckpointError,
    Origin,
    Row,
)
from raysim._experiment.storage.result_matching import ManifestRecord
from raysim._experiment.storage.table_logs import LOG_OF, make_record
from raysim._report.events import Ended, Evaluated, Event, Listener, RoundDone, Saved
from raysim._report.headline_metric import is_personalised_run

if TYPE_CHECKING:
    from pandas import DataFrame

    from raysim._coordinator.listeners.events import EventLog
    from raysim._coordinator.prepare import PreparedExperiment
    from raysim._coordinator.run_outcome import RunningTotals
    from raysim._coordinator.worker_group import RunWorkerGroup
    from raysim._experiment.simulation import Simulation


VERSIONS = 20
"""Digests that run.json keeps per file, since a copy of the folder made during the run may have an older version."""


# ---- a new folder ----------------------------------------------------------------------------------------------------


def create_numbered_run_folder(name: str, root: Path = Path("runs")) -> Path:
    """Create and return the first folder ``runs/<name>-<n>`` that does not exist."""
    number = 1
    while True:
        path = root / f"{name or 'run'}-{number}"
        try:
            path.mkdir(parents=True)
        except FileExistsError:
            number += 1
        except OSError as error:
            raise _folder_creation_error(path, error) from None
        else:
            return path


def write_new_run_files(place: Path | str, text: str) -> bool:
    """Write an experiment into the folder of a new run.

    Returns:
        False if the folder had an identical experiment.yaml already, such as a copy from another run.

    Raises:
        ConfigError: the folder holds a run or a user's files, or cannot be written.
    """
    text = provenance.with_versions(text)
    if file_io.is_url(place):
        remote = file_io.Storage(str(place))
        try:
            remote.names()
        except StorageError:
            remote.check()  # which reports what the storage refuses
        folder_lock.require_no_file_conflicts(place, text)
        remote.check()
        remote.write(EXPERIMENT, text)
        return True
    path = Path(place)
    _create_folder(path)
    folder_lock.require_no_file_conflicts(path, text)
    if file_io.text(path, EXPERIMENT) == text:
        return False
    try:
        file_io.write(path / EXPERIMENT, text)
    except OSError as error:
        raise ConfigError(f"The run's folder {path} cannot be written: {error}.") from None
    return True


def _create_folder(path: Path) -> None:
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise _folder_creation_error(path, error) from None


def _folder_creation_error(path: Path, error: OSError) -> ConfigError:
    return ConfigError(f"The run's folder {path} cannot be created: {error}. Choose another with --folder.")


# ---- a run in progress -----------------------------------------------------------------------------------------------


class RunState(Protocol):
    """The attributes of a ``Coordinator`` that the writer of its folder reads; they are documented there."""

    simulation: Simulation
    prepared: PreparedExperiment
    worker_group: RunWorkerGroup
    log: EventLog
    server: Server
    tally: RunningTotals
    ending: Ending
    measured: dict[str, float]
    tables: list[DataFrame]
    cohorts: list[DataFrame]

    def final_digests(self) -> Digests | None:
        """Return what a repetition of the run is compared with."""
        ...


@runtime_checkable
class RemoteClientStateIO(Protocol):
    """A worker group that writes and reads per-client state directly at a URL; see ``RayWorkerGroup``."""

    def reaches(self, url: str, token: str) -> bool:
        """Return whether the workers can access the folder at this URL."""
        ...

    def upload_rows(self, url: str) -> list[RemoteRowFile]:
        """Write the per-client state to this URL, and return the files."""
        ...

    def download_rows(self, files: list[RemoteRowFile]) -> bool:
        """Load the per-client state from these files; return whether that succeeded."""
        ...


def checkpoint_metadata(run: RunState) -> dict[str, Any]:
    """Return the metadata that every checkpoint stores, for ``read_resume_choices`` and ``Coordinator.restore``."""
    return {
        "form": run.prepared.backend,
        "block": run.prepared.block,
        "device": run.prepared.device,
        "network": run.prepared.network_checkpoint_metadata(),
        "keeps_budget": run.prepared.keeps_budget,
        "tally": dataclasses.asdict(run.tally),
        "measured": dict(run.measured),  # for a run that turns out to end with this round
        KEY: run.final_digests(),
    }


class RunRecord(Listener):
    """The first listener of a run, which knows its last checkpoint. This one writes nothing; ``RunFolder`` does."""

    def __init__(self) -> None:
        self.last: Checkpoint | None = None

    def begin(self, run: RunState) -> tuple[list[Row], list[DataFrame]]:
        """Drop everything after the server's round; return the metrics and the results by client up to it."""
        kept = lambda tables: [t for t in tables if self.last and t["round"].iloc[0] <= run.server.round]
        run.cohorts = kept(run.cohorts)
        # A checkpoint without a folder holds the metrics itself.
        return list(self.last.manifest.get("rows", [])) if self.last else [], kept(run.tables)

    def load_rows(self, run: RunState) -> None:
        """Give the run's workers the clients' rows of the last checkpoint; none if there is none."""
        run.worker_group.load_rows(self.last.rows() if self.last else [])

    def update_experiment(self, run: RunState) -> None:
        """Record the rounds and stop rules of a run that has rounds left."""

    def needs_checkpoint(self, server: Server) -> bool:
        """Return whether a checkpoint of this server is still to be written."""
        return False

    def recorded_end_of_run(self, simulation: Simulation) -> tuple[int, str] | None:
        """Return the last round and the reason if the last checkpoint ended the run under the same stop rules."""
        facts = self.last.manifest if self.last else {}
        same = (facts.get("rounds"), facts.get("stop")) == (simulation.rounds, written(simulation.stop))
        return (facts["round"], facts["reason"]) if same and facts.get("reason") else None


class RunFolder(RunRecord):
    """Writes each event of a run to its folder, before the other listeners hear of it.

    Call ``open``, then ``record_or_verify_fingerprints``, then hand it to the coordinator; call ``close`` at the end.
    Methods that write raise ``Superseded`` if another process owns the folder, and ``CheckpointError`` if the disk
    refuses.

    Args:
        place: the folder's path, which is created if it does not exist, or its URL. For a URL, files are written to a
            working folder on this machine and uploaded from there.
        resume: whether to continue the run in the folder.
    """

    def __init__(self, place: Path | str, resume: bool = False) -> None:
        super().__init__()
        self.place, self.resume, self.root = place, resume, file_io.folder(place)
        self.owner = folder_lock.FolderOwner(place, self.root)
        self.upload = (
            file_io.FolderUploader(self.root, self.owner.require)
            if isinstance(self.root, file_io.Storage)
            else None
        )
        self.path = self.upload.path if self.upload else Path(place)
        self.running = False  # whether run.json says that the run is running
        self.code_changes: list[CodeChange] = []  # since a resumed run began
        self._origin: Origin  # set by record_origin
        self._status: dict[str, Any] = {}
        self._files: dict[str, list[str]] = {}  # digests in run.json
        self._metrics = manifest.MetricsDigest()
        self._rows = {CLIENTS: 0, COHORTS: 0}  # written so far, into each table and its log
        self._client_tables = 0  # of the run's, how many are written
        self._cohort_tables = self._waiting_rows = 0  # of the run's unwritten cohorts, those counted so far
        self._unusable: list[Path] = []  # checkpoints after the one to continue from
        _create_folder(self.path)

    # ---- beginning and resuming --------------------------------------------------------------------------------------

    def open(self, simulation: Simulation) -> Checkpoint | None:
        """Take ownership of the folder; return the checkpoint to continue from, or None to begin at round 0.

        Raises:
            ConfigError: the disk or the storage cannot be written, read or deleted from.
            CheckpointError: there are checkpoints, but none is usable.
        """
        if self.upload:
            self._acquire_remote_folder(self.upload.storage)
        if self.resume:
            folders = checkpoint.checkpoint_folders(
                self.root, self.path, rows=not simulation.placement.actors
            )
            self.last, self._unusable = resume_checks.choose_checkpoint(
                folders, self.path, simulation, self.place
            )
            for name, digests in manifest.listed_file_digests(self.path).items():
                current = manifest.file_digest(file_io.content(self.path, name) or b"")
                self._files[name] = [current] if current in digests else digests
        if not self.upload:
            try:
                folder_lock.delete_stale_temp_files(self.path)
                self.owner.take()
                if self.resume and any(map(file_io.LATER_PIECE.fullmatch, self.root.names())):
                    self._join_logs()  # of a copy from a URL
                    for log in file_io.LOGS:
                        file_io.remove_later_pieces(self.root, log)
            except OSError as error:
                raise ConfigError(f"The run's folder {self.path} cannot be written: {error}.") from None
        return self.last

    def _join_logs(self) -> None:
        """Write each log of the folder as one file on this machine."""
        for log in file_io.LOGS:
            if (content := file_io.read_joined(self.root, log)) is not None:
                file_io.write(self.path / log, content)

    def _acquire_remote_folder(self, remote: file_io.Storage) -> None:
        """Take ownership of a folder behind a URL, and copy its small files into the working folder."""
        remote.check()
        try:
            if remote.local:
                folder_lock.delete_stale_temp_files(Path(remote.root))
            self.owner.take()
        except OSError as error:
            raise ConfigError(
                f"{remote.url} cannot be written: {error}. {storage_error_advice(error)}"
            ) from None
        try:
            remote.get(EXPERIMENT, self.path / EXPERIMENT)
            if self.resume:
                self._join_logs()
                for name in (CLIENTS, COHORTS, STATUS, LAYERS, NOTES, OUTLINE):
                    remote.get(name, self.path / name)
        except OSError as error:
            raise CheckpointError(f"The run at {remote.url} cannot be read: {error}.") from None

    def record_or_verify_fingerprints(self, prepared: PreparedExperiment) -> None:
        """Record fingerprints of a new run's data and network, or verify those of a resumed run.

        Raises:
            ConfigError: the run began with other data or another network.
        """
        if not self.resume:
            digest = lambda: provenance.fingerprint_data(prepared.setup.dataset, prepared.shards)
            data = preparation_cache.get_or_make("fingerprints", prepared.simulation, digest)
            self._origin = provenance.origin_of(prepared.simulation, prepared.setup, data=data)
            return
        self._origin = resume_checks.load_and_verify_run_origin(self.place, self.path, self.last, prepared)
        self.code_changes = ManifestRecord(self._origin["experiment"]).code_changes(prepared.simulation)
        if self.last:
            self.last = migrate_tensors(self.last, prepared.P, prepared.statistics)

    def adopt_code_changes(self) -> None:
        """Record today's code as the run's own, once it is known to give the same rounds."""
        records = {change.was: change.now for change in self.code_changes}
        if records:
            self._origin["experiment"] = json.loads(
                replace_records(json.dumps(self._origin["experiment"]), records)
            )
            if text := file_io.text(self.path, EXPERIMENT):
                self._write_and_upload_file(EXPERIMENT, replace_records(text, records))
        self.code_changes = []

    def load_rows(self, run: RunState) -> None:
        """See ``RunRecord``. Actors fetch rows from behind a URL themselves. If these are damaged, go further back."""
        if self.last and (files := self.last.remote_rows()):
            if isinstance(run.worker_group, RemoteClientStateIO) and run.worker_group.download_rows(files):
                return
            try:
                self.last.rows()
            except CheckpointError:
                if not self.upload:
                    raise
                folders = checkpoint.checkpoint_folders(self.root, self.path)
                last, self._unusable = resume_checks.choose_checkpoint(
                    folders, self.path, run.simulation, self.place
                )
                self.last = last and migrate_tensors(last, run.prepared.P, run.prepared.statistics)
        super().load_rows(run)

    def begin(self, run: RunState) -> tuple[list[Row], list[DataFrame]]:
        """Cut the folder back to the last checkpoint; return the metrics and the results by client up to it."""
        gpus = hardware_fingerprint.gpu_run_fingerprint(
            run.worker_group.kernels, run.simulation.execution.precision, run.prepared.setup.arithmetic
        )
        if self.resume:
            resume_checks.warn_of_changed_gpus(self.place, self._origin, gpus)
        else:
            self._origin["machine"] |= gpus
        saved = self.last.manifest if self.last else {}
        rows = (
            manifest.metrics_up_to_checkpoint(manifest.read_intact_metrics(self.path)[0], saved)
            if saved
            else []
        )
        checkpoint.set_aside(self._unusable, self.upload.storage if self.upload else None)
        self._unusable, self._metrics = [], manifest.MetricsDigest()
        with self._guard_write(METRICS) as file:
            file_io.write(file, "".join(map(self._metrics.add, rows)))
        if self.upload:
            self.upload.join_pieces(METRICS)
        if not saved:
            self._write_model_and_data_info(run.prepared)
        self._set_status("running", run)
        if OUTLINE not in self._files:  # an earlier release began the run
            self._write_model_and_data_info(run.prepared)
        run.cohorts, self._cohort_tables, self._waiting_rows = [], 0, 0
        self._complete_cohorts(run.server.round, saved.get("cohort_rows", 0))
        return rows, self._cut_clients(rows[-1]["round"] if rows else None, saved.get("client_rows", 0))

    def set_aside_all_checkpoints(self) -> None:
        """Set all checkpoints aside, because the run restarts with more tensors in its parameter vector."""
        self.owner.require()
        if self.upload:
            with tempfile.TemporaryDirectory(prefix="raysim-") as downloads:
                checkpoint.set_aside(
                    checkpoint.checkpoint_folders(self.root, Path(downloads), rows=False), self.upload.storage
                )
        checkpoint.set_aside(checkpoint.checkpoint_folders(file_io.folder(self.path), self.path), None)
        self.last = None

    def _write_model_and_data_info(self, prepared: PreparedExperiment) -> None:
        """Write the files on the network and the data, which readers of the result need."""
        shapes = dict(zip(prepared.network.names, map(list, prepared.network.shapes), strict=True))
        layers: dict[str, Any] = {"parameters": shapes}
        if types := special_dtype_keys(prepared.network.parameters.named):
            layers["integers"] = types  # complex ones too
        self._write_file_with_digest(LAYERS, json.dumps(layers, indent=1).encode())
        kinds = [kind.module for kind in prepared.kinds or ()]
        if frozen := frozen_weights.file_content(prepared.setup.module, shapes, kinds):
            self._write_file_with_digest(frozen_weights.FILE, frozen)
        if notes := prepared.setup.dataset.notes:
            self._write_file_with_digest(
                NOTES, json.dumps({"notes": notes}, indent=1, ensure_ascii=False).encode()
            )
        self._write_file_with_digest(
            OUTLINE, data_outline_json(prepared.setup.dataset, prepared.shards, prepared.simulation).encode()
        )

    def update_experiment(self, run: RunState) -> None:
        """Write a resumed run's rounds and stop rules into experiment.yaml, so that the file reproduces the run."""
        stored = file_io.text(self.path, EXPERIMENT) if self.resume else None
        if (
            stored is not None
            and (text := provenance.replace_rounds_and_stops(stored, run.simulation)) != stored
        ):
            self._write_and_upload_file(EXPERIMENT, text)

    # ---- events ------------------------------------------------------------------------------------------------------

    def on_event(self, event: Event, run: Any = None) -> None:
        """Write a row of metrics, a checkpoint, or how the run ended."""
        if isinstance(event, (Saved, Ended)):
            heartbeat.run_checks()
        if isinstance(event, Evaluated):
            with self._guard_write(METRICS) as file, open(file, "a") as lines:
                lines.write(self._metrics.add(dict(event.numbers)))
            if self.upload:
                self.upload.upload_throttled(METRICS)
        elif isinstance(event, RoundDone):
            self._waiting_rows += sum(map(len, run.cohorts[self._cohort_tables :]))
            self._cohort_tables = len(run.cohorts)
            if self._waiting_rows >= cohort_table.PART:
                self._add_cohorts(run)
        elif isinstance(event, Saved):
            self._write_checkpoint(run, event.timed)
        elif isinstance(event, Ended):
            with run.log.forward_warnings():
                self._complete_tables(run, event.round)
                self._set_status(event.status, run, **({"reason": event.reason} if event.reason else {}))
                self.running = False
                self._write_metrics_table()

    def on_error(self, error: BaseException, run: Any = None) -> None:
        """Write into run.json that the run failed or was stopped, if it says that it is running."""
        interrupted = not isinstance(error, Exception)
        if not self.running or (interrupted and self.upload):  # a second Ctrl-C must not wait for storage
            return
        with contextlib.suppress(OSError, CheckpointError):
            self._set_status("stopped" if interrupted else "failed", run, error=reason(error))

    def needs_checkpoint(self, server: Server) -> bool:
        """Return whether a checkpoint of this server is still to be written."""
        return not (self.last and self.last.manifest["round"] == server.round)

    def _write_checkpoint(self, run: RunState, timed: bool) -> None:
        self._add_clients(run)  # first, since the checkpoint counts their rows
        self._add_cohorts(run)
        with self._guard_write(METRICS) as file, contextlib.suppress(FileNotFoundError):
            file_io.fsync_path(file)
        facts = checkpoint_metadata(run) | {
            "client_rows": self._rows[CLIENTS],
            "cohort_rows": self._rows[COHORTS],
            "rounds": run.simulation.rounds,
            "stop": written(run.simulation.stop),
            "reason": run.ending.reason,
            "origin": self._origin,
            "metrics": self._metrics.lines(),
            **({"timed": True} if timed else {}),
        }
        # Writing copies vectors, on top of the memory that training keeps for its next step.
        if run.prepared.large:
            release_freed_memory()
        save_rows, keep = run.worker_group.save_rows, run.simulation.keep_checkpoints
        if self.upload:
            uploaded = self._upload_client_state(run, self.upload)
            last = checkpoint.save(self.path, run.server, save_rows, facts, self.place, uploaded=uploaded)
            checkpoint.upload(last, self.upload, self.last, keep)
            self.upload.retry_pending_uploads()  # a log is of no use without its table
        else:
            last = checkpoint.save(
                self.path,
                run.server,
                save_rows,
                facts,
                self.place,
                self.owner.require,
                keep,
                earlier=self.last,
            )
        self.last = last

    def _upload_client_state(self, run: RunState, upload: file_io.FolderUploader) -> list[RemoteRowFile]:
        """Let actors upload their client state directly. Return [] if it must go through this process instead."""
        url, round = upload.storage.url, run.server.round
        if isinstance(run.worker_group, RemoteClientStateIO) and run.worker_group.reaches(
            url, self.owner.token
        ):
            # Fall back to this process, where a failed upload at least leaves the state on the local disk.
            with contextlib.suppress(StorageError):
                checkpoint.invalidate_remote_checkpoint(upload, round)
                return run.worker_group.upload_rows(f"{url}/{checkpoint.checkpoint_folder_name(round)}")
        return []

    def _write_metrics_table(self) -> None:
        import pandas as pd

        rows, _ = manifest.read_intact_metrics(self.path)
        try:
            file = self.path / "metrics.parquet"
            file.unlink(missing_ok=True)  # the table of fewer rounds must not stay if this one finds no room
            file_io.write(file, make_parquet_compatible(pd.DataFrame(rows)).to_parquet())
        except (OSError, ArrowException) as error:  # the latter if a probe returns both text and numbers
            warnings.warn(
                f"{self.path}/metrics.parquet cannot be written: {error}. metrics.jsonl has the same content.",
                InfrastructureWarning,
                stacklevel=2,
            )
            return
        if self.upload:
            self.upload.file("metrics.parquet", age=file_io.OWNER_TTL)

    def _set_status(self, status: str, run: RunState, **details: Any) -> None:
        self.running = True
        self._status = {
            "status": status,
            "round": run.server.round,
            "rounds": run.simulation.rounds,
            "stop": written(run.simulation.stop),
            "personal": is_personalised_run(run.simulation),
            "form": run.prepared.backend,
            "block": run.prepared.block,
            "seconds": run.tally.seconds,
            "client_updates": run.tally.client_updates,
            "bits_up": run.tally.bits_up,
            "bits_down": run.tally.bits_down,
            **details,
            "origin": self._origin,
            **({} if status == "running" else {"metrics": self._metrics.lines()}),
            **({KEY: run.final_digests()} if status in ("finished", "diverged") else {}),
            "raysim": provenance.version("raysim"),
            "torch": provenance.version("torch"),
            "pid": os.getpid(),
        }
        if self.upload and "metrics" in self._status:
            self.upload.join_pieces(METRICS)
            self.upload.file(METRICS, age=file_io.OWNER_TTL)  # first, since run.json counts its lines
        self._write_status()

    # ---- results by client, and cohorts ------------------------------------------------------------------------------

    def _add_clients(self, run: RunState) -> None:
        if tables := run.tables[self._client_tables :]:
            self._add_rows(CLIENTS, _to_parquet(tables), sum(map(len, tables)))
            self._client_tables = len(run.tables)

    def _add_cohorts(self, run: RunState) -> None:
        if run.cohorts:
            content = io.BytesIO()
            cohort_table.write_rounds(content, run.cohorts)
            self._add_rows(COHORTS, content.getvalue(), sum(map(len, run.cohorts)))
            run.cohorts, self._cohort_tables, self._waiting_rows = [], 0, 0

    def _add_rows(self, name: str, content: bytes, rows: int) -> None:
        """Add the rows in a Parquet file to a table: the first ones as its file, later ones to its log."""
        if self._rows[name]:
            with self._guard_write(LOG_OF[name]) as file, open(file, "ab") as log:
                log.write(make_record(content, self._rows[name], rows))
                log.flush()
                os.fsync(log.fileno())
            if self.upload:
                self.upload.file(LOG_OF[name], age=file_io.OWNER_TTL)
        else:
            self._write_table(name, content)
        self._rows[name] += rows

    def _complete_tables(self, run: RunState, last: int) -> None:
        """Write all rows into the tables' own files, at the end of the run."""
        if len(run.tables) > self._client_tables or (run.tables and self._has_log(CLIENTS)):
            self._write_table(CLIENTS, _to_parquet(run.tables))
            self._client_tables, self._rows[CLIENTS] = len(run.tables), sum(map(len, run.tables))
        self._add_cohorts(run)
        if self._has_log(COHORTS):
            self._complete_cohorts(last, self._rows[COHORTS])

    def _cut_clients(self, last: int | None, expected: int) -> list[DataFrame]:
        """Return the results by client up to a round, if any, and leave just these in the folder."""
        stored = [] if last is None else read_run_folder.read_clients(self.path, expected)
        tables = [kept for table in stored if len(kept := table.loc[table["round"] <= last])]
        self._client_tables, self._rows[CLIENTS] = len(tables), sum(map(len, tables))
        if tables and (self._has_log(CLIENTS) or len(tables[0]) < len(stored[0])):
            self._write_table(CLIENTS, _to_parquet(tables))
        return tables

    def _complete_cohorts(self, last: int, expected: int) -> None:
        """Leave the rounds up to ``last`` in cohorts.parquet, and no log. Warn if expected rows are missing."""
        file, self._rows[COHORTS] = self.path / COHORTS, 0
        if not expected and not file.exists():
            return
        try:
            manifest.verify_file_digest(file, self._files.get(COHORTS, ()))
            stored = cohort_table.StoredCohorts(self.path, last)
            if stored.rows < expected:
                raise manifest.Damaged(f"with its log it has {stored.rows} of {expected} rows")
        except (manifest.Damaged, OSError, ArrowException) as error:
            warnings.warn(
                f"{self.place}/{COHORTS} is not what the run wrote ({error}). The record of the rounds so far is "
                "lost, unless you restore the file from a copy first.",
                InfrastructureWarning,
                stacklevel=2,
            )
            file.unlink(missing_ok=True)
            return
        self._rows[COHORTS] = stored.rows
        if stored.has_later_rounds or self._has_log(COHORTS):
            partial = file_io.temporary_name(file)
            try:
                with self._guard_write(COHORTS):
                    stored.write(partial)
                self._write_table(COHORTS, partial)
            finally:
                partial.unlink(missing_ok=True)

    def _has_log(self, table: str) -> bool:
        return os.path.lexists(self.path / LOG_OF[table])

    def _write_table(self, name: str, content: bytes | Path) -> None:
        """Write a table's own file, and then delete its log."""
        self._write_file_with_digest(name, content)
        if self._has_log(name):
            with self._guard_write(name) as file:
                file_io.fsync_path(file)
                (self.path / LOG_OF[name]).unlink()
            if self.upload:
                self.upload.remove_log(LOG_OF[name], name)

    # ---- files -------------------------------------------------------------------------------------------------------

    def _write_status(self) -> None:
        with self._guard_write(STATUS) as file:
            file_io.write(file, manifest.run_status_json(self._status | {"files": self._files}))
        if self.upload:
            self.upload.file(STATUS)

    def _write_file_with_digest(self, name: str, content: bytes | Path) -> None:
        """Write a file's digest into run.json, then the file."""
        if name not in self._files and (old := file_io.content(self.path, name)) is not None:
            self._files[name] = [manifest.file_digest(old)]  # of an earlier release, which listed no files
        self._files[name] = [manifest.file_digest(content), *self._files.get(name, [])][:VERSIONS]
        if self._status:
            self._write_status()
        self._write_and_upload_file(name, content)

    def _write_and_upload_file(self, name: str, content: str | bytes | Path) -> None:
        with self._guard_write(name) as file:
            file_io.write(file, content)
        if self.upload:
            self.upload.file(name, age=file_io.OWNER_TTL)

    @contextlib.contextmanager
    def _guard_write(self, name: str) -> Iterator[Path]:
        """Check that this process owns the folder; yield a file's path. Disk errors become ``CheckpointError``."""
        try:
            if not self.upload:  # an upload checks the owner itself
                self.owner.require()
            yield self.path / name
        except OSError as error:
            raise CheckpointError(
                f"{self.path / name} could not be written: {error}. "
                f"{checkpoint.describe_last_checkpoint(self.path)} Free some "
                f"space, or make the folder writable, then: {command('resume', self.place)}"
            ) from None

    def withdraw(self) -> None:
        """Delete what a failed start has written. Behind a URL it remains."""
        if not self.upload:
            with contextlib.suppress(OSError, CheckpointError):
                self.owner.require()
                folder_lock.delete_failed_start(self.path, experiment=False)

    def close(self) -> None:
        """Upload pending files, and delete the working folder unless it has files that the storage refused."""
        if not self.upload:
            return
        if not self.owner.lost:
            with contextlib.suppress(folder_lock.Superseded):
                self.upload.retry_pending_uploads()
        if self.owner.lost or not self.upload.pending:
            shutil.rmtree(self.path, ignore_errors=True)


# ---- tables ----------------------------------------------------------------------------------------------------------


def _to_parquet(tables: list[DataFrame]) -> bytes:
    import pandas as pd  # here, because it takes half a second

    return pd.concat(tables, ignore_index=True).to_parquet()


def make_parquet_compatible(table: DataFrame) -> DataFrame:
    """Return metrics that Parquet can store: integers that are too large for it, such as bits, become floats."""
    is_number = lambda value: isinstance(value, (int, float)) and not isinstance(value, bool)
    large = [name for name in table if table[name].dtype == object and table[name].map(is_number).all()]
    return table.astype(dict.fromkeys(large, float))
