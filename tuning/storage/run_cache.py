"""A cache of runs on disk: a repeated command continues after an interruption, and runs only what is new."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow import ArrowException

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.replay.judging import StaleRuns, StoredRun
from raysim._coordinator.run_folder.writer import make_parquet_compatible
from raysim._core.files.path_fields import paths_in_experiment, with_mapped_paths
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.user_code.record_comparison import (
    list_entries,
    strip_dependency_digests,
    strip_inner_entries,
)
from raysim._core.user_code.yaml_code_header import strip_code_folders
from raysim._experiment import config, secret_noise
from raysim._experiment.migrations import digested_experiments, jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, folder_lock, provenance
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, reset_fields_with_effects
from raysim._experiment.storage.find_moved_files import with_moved_paths
from raysim._experiment.storage.input_digests import READ_BY, DigestCache
from raysim._experiment.storage.manifest import FORMAT, file_digest
from raysim._experiment.storage.recorded_metrics import with_recorded_metrics
from raysim._experiment.storage.renamed_code import find_renaming
from raysim._experiment.storage.result_matching import CodeChange, ExperimentRecord
from raysim._jobs import stored_runs
from raysim._jobs.event_reporting import job_reporting_context, notify, report, report_start
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.runner import Runner
from raysim._jobs.trial_checkpoints import remove_checkpoints
from raysim._report.job_events import PhaseChanged, Planned, RunsEnded
from raysim._report.run_scoring import table_to_metric_rows
from raysim._report.run_tables import has_diverged

from ..vectorised.eligibility import stackable_groups
from ..vectorised.run_stack_with_fallback import (
    Outcome,
    PlannedRun,
    RunResultSink,
    metrics_or_raise,
    run_vectorised_group,
)
from ..vectorised.run_together import repeat_as_stored
from .sweep_folder import IN_DATA_LINE, OWNERS

DIGITS = 16  # length of a digest in a file's name
_TEXT = b"raysim.experiment"
"""Metadata key under which a file stores its experiment, for later releases to read."""
_DEVICE = b"raysim.device"
_REPLAY = b"raysim.replay"
_CURE = "Undo the change; start again with --fresh; or choose another --folder."
_SINCE_FORMAT_6 = ("own data", "model files")
"""Digests that releases up to format 5 did not store."""
_NAME = re.compile(r"[0-9a-f]{24}(-[0-9a-f]{16})?\.(parquet|part)")
_METRICS = re.compile(r"(?m)^  metrics:.*(\n  [- ].*)*")
_Stored = tuple[Path, pd.DataFrame]
"""A run's file and its metrics."""


class RunCache:
    """Metrics of finished runs by their experiments.

    A search depends only on the metrics it sees, so nothing else is stored: repeated with the same experiment it takes
    the same steps, and with another value or seed it finds the runs that it has in common.

    Args:
        folder: folder in which ``tried`` has a Parquet file for each run; None stores nothing.
        fresh: remove earlier runs first.
        tell: gets the lines of the jobs that ``run_all`` and papers start.
        shown: the folder's name in messages, if it is the working folder of a URL.
        upload: called when runs have been written.
        progress: whether those jobs show their progress, as for a study.
        experiments: all of the job's code is in these, so that stored runs are found under new names of that code.

    Raises:
        ConfigError: the folder cannot be written, or holds other files.
    """

    def __init__(
        self,
        folder: Path | None,
        fresh: bool = False,
        tell: Callable[[str], object] | None = None,
        shown: Path | str | None = None,
        upload: Callable[[], object] = lambda: None,
        progress: bool | None = False,
        experiments: Sequence[Simulation] = (),
    ) -> None:
        self._find_renaming = functools.cache(lambda entries: find_renaming([entries], experiments))
        self.progress = progress
        self._upload = upload
        self.folder, self.found, self.fresh, self.tell = folder and folder / "tried", 0, fresh, tell
        self._digests = DigestCache()
        self._others: dict[str, list[Path]] | None = None
        self._unread = True  # whether some files lack their experiment's text, as those of early releases do
        self.shown = shown or folder
        self._judged: set[Path] = set()  # files that the present job has made, or has found to fit
        self._unfit: list[CodeChange] = []  # changes of code that replay has not excused
        if self.folder is None:
            return
        if self.folder.exists():
            names = [
                name for name in file_io.list_folder(self.folder) if not folder_lock.is_system_file(name)
            ]
            theirs = [name for name in names if not _is_cache_file(name)]
            if theirs and len(theirs) == len(names):
                raise ConfigError(
                    f"{folder_lock.not_empty(self.folder, theirs)} Choose another with --folder."
                )
        else:
            folder_lock.require_safe_root_folder(self.folder.parent)
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            if fresh:
                remove_checkpoints(self.folder)
            for file in list(self.folder.iterdir()) if fresh else ():
                if _is_cache_file(file.name):
                    file.unlink()
        except OSError as error:
            raise self._storage_error(error) from None
        jobs.announce_earlier_release(self.folder.parent, shown)

    @with_job_snapshot
    def run_all(self, simulations: Sequence[Simulation], labels: Sequence[str] = ()) -> list[pd.DataFrame]:
        """Return the metrics of experiments, in order, from a job of their own; see ``outcomes``."""
        found: dict[int, Outcome] = {}
        labels = labels or ["all"] * len(simulations)

        def search_of(place: Placement) -> Search:
            own = {i: each for i, each in enumerate(simulations) if each.placement == place}
            runs = list(own.values())
            work = JobWorkload(place, ([each] for each in runs), len(runs), began_on=self.device())
            train = functools.partial(self.outcomes, runs, labels=[labels[i] for i in own])
            return Search(work, lambda runner: found.update(zip(own, train(runner), strict=True)))

        with job_reporting_context("paper", "", self.progress, self.tell):
            for label, number in Counter(labels).items():
                report(Planned(label, number))
                report(PhaseChanged(label, "comparing"))
            report_start(None)
            run_searches(map(search_of, dict.fromkeys(each.placement for each in simulations)))
        self.tidy()
        return [metrics_or_raise(found[i]) for i in range(len(simulations))]

    def outcomes(
        self,
        simulations: Sequence[Simulation],
        runner: Runner,
        may_stack: bool = True,
        may_divide: bool = False,
        labels: Sequence[str] | str = "",
    ) -> list[Outcome]:
        """Return the metrics or the error of each experiment, in order. Only those without stored metrics run.

        Args:
            simulations: the experiments.
            runner: that of the job.
            may_stack: False to train each alone.
            may_divide: as for ``run_vectorised_group``.
            labels: the method of each experiment, or of all, in the job's progress.

        Raises:
            ConfigError: an experiment exists only in Python and cannot be stored, or the disk is full.
        """
        texts = [self._text(each) if self.folder else "" for each in simulations]
        kept = self._cached_files() if self.folder else {}
        read = {i: self._read(texts[i], each, kept) for i, each in enumerate(simulations) if self.folder}
        if isinstance(labels, str):
            labels = [labels] * len(simulations)
        stored = {
            i: self._describe_run(*each, simulations[i])
            for i, each in read.items()
            if each and each[0] not in self._judged
        }
        unfit = stored.keys() - self._select_fitting_runs(stored)
        fitting = {i: each for i, each in read.items() if each and i not in unfit}
        self._judged.update(file for file, _ in fitting.values())
        found: dict[int, Outcome] = {i: table for i, (_, table) in fitting.items()}
        if found and not self.found:
            notify(f"Some runs are taken from {self.shown}; --fresh repeats them.")
        self.found += len(found)
        for i in found:
            report(RunsEnded(labels[i], "reused"))

        def keep(ended: dict[int, Outcome], _: float) -> None:
            found.update(ended)
            tables = {texts[i]: each for i, each in ended.items() if isinstance(each, pd.DataFrame)}
            if self.folder:
                self._write_metrics(tables, runner.hardware.device_of(simulations[0].placement))
            for i, each in ended.items():
                report(RunsEnded(labels[i], _outcome_status(each)))

        # Equal experiments may train side by side, so each needs its own checkpoint.
        identities = [text + "\n" * texts[:i].count(text) for i, text in enumerate(texts)]
        left = [PlannedRun(i, each, identities[i]) for i, each in enumerate(simulations) if i not in found]
        stacks = [[run] for run in left]
        if may_stack:
            groups = stackable_groups([run.simulation for run in left])
            stacks = [[left[i] for i in group] for group, _ in groups]
        store = RunResultSink(keep, self.folder)
        runner.each(lambda stack: run_vectorised_group(runner, stack, store, may_divide=may_divide), stacks)
        return [found[i] for i in range(len(simulations))]

    def _describe_run(self, file: Path, table: pd.DataFrame, simulation: Simulation) -> StoredRun:
        metadata = pq.read_schema(file).metadata or {}
        rows = table_to_metric_rows(table)
        return StoredRun(
            name=f"the run in {self.shown}/tried/{file.name}",
            build=lambda: simulation,
            rows=rows,
            digests=json.loads(metadata.get(_REPLAY, b"null")),
            seconds=(rows[-1].get("seconds", 0.0) if rows else 0.0) * max(1, simulation.placement.actors),
            device=metadata.get(_DEVICE, b"").decode() or "cpu",
            changes=self._code_changes(file, simulation),
        )

    def _select_fitting_runs(self, stored: dict[int, StoredRun]) -> set[int]:
        """Return the runs to reuse. Those of other code stay in the folder, so they are left out and not refused."""
        same = {i: run for i, run in stored.items() if not run.changes}
        stored_runs.require_fit(same.values(), _CURE, repeat_as_stored)
        edited = {i: run for i, run in stored.items() if run.changes and run.changes[0] not in self._unfit}
        try:
            stored_runs.require_fit(edited.values(), _CURE, repeat_as_stored)
        except StaleRuns as error:
            notify(f"{error.finding} Such runs are made again.")
            self._unfit += [run.changes[0] for run in edited.values()]
            return set(same)
        return {*same, *edited}

    def with_stored_metrics(self, simulation: Simulation, needed: str) -> Simulation:
        """Return an experiment with the metrics of the stored runs, unless it needs a new one."""
        texts = (
            self._read_text(file) for file in (sorted(self.folder.glob("*.parquet")) if self.folder else ())
        )
        by_metrics = {found[0]: text for text in texts if (found := _METRICS.search(text))}
        begun = [with_recorded_metrics(simulation, text, self.shown or "") for text in by_metrics.values()]
        if not begun or any(each is simulation for each in begun):
            return simulation
        added = simulation.evaluation.measured - begun[0].evaluation.measured
        columns = [needed, *(rule.column or "" for rule in simulation.stop)]
        return simulation if any(name in column for name in added for column in columns) else begun[0]

    def _read_text(self, file: Path) -> str:
        """The experiment in a file, with today's names of the user's code; "" if the file is damaged, and not used."""
        with contextlib.suppress(OSError, ArrowException, ValueError):
            text = (pq.read_schema(file).metadata or {}).get(_TEXT, b"").decode()
            header = "".join(line for line in text.splitlines(keepends=True) if list_entries(line))
            return self._find_renaming(header).translate(text)
        return ""

    def _code_changes(self, file: Path, simulation: Simulation) -> list[CodeChange]:
        """How the user's code differs from its record in a file."""
        return ExperimentRecord(None).with_header_fingerprints(self._read_text(file)).code_changes(simulation)

    def device(self) -> str:
        """Return the kind of device that a stored run has trained on; "" if none says so."""
        for file in self.folder.glob("*.parquet") if self.folder else ():
            with contextlib.suppress(OSError, ArrowException, ValueError):  # a damaged file is not used
                return (pq.read_schema(file).metadata or {}).get(_DEVICE, b"").decode()
        return ""

    def tidy(self) -> None:
        """Delete the checkpoints that a job has not needed, and forget what it has judged."""
        self._judged.clear()
        self._unfit.clear()
        if self.folder:
            remove_checkpoints(self.folder)

    def _text(self, simulation: Simulation) -> str:
        """The experiment's record as YAML: all fields that change numbers, with digests of code and data."""
        hidden = config.opaque(simulation)
        if hidden:
            raise ConfigError(
                f"Runs cannot be stored: {', '.join(hidden)} exists only in Python and could not be recognised later. "
                "Leave out the folder."
            )
        simulation = _with_plain_seed(simulation)
        text = provenance.experiment_text(
            _strip_data_directories(reset_fields_with_effects(simulation, NO_NUMBER))
        )
        return strip_code_folders(text) + self._digest_lines(simulation, READ_BY)

    def _digest_lines(self, simulation: Simulation, names: Collection[str]) -> str:
        digests = self._digests.input_digests(simulation)
        return "".join(f"# {name} {digest}\n" for name, digest in digests.items() if name in names)

    def _cached_files(self) -> dict[str, list[Path]]:
        """Files with metrics by the first part of their names."""
        assert self.folder is not None
        kept: dict[str, list[Path]] = {}
        for file in self.folder.glob("*.parquet"):
            kept.setdefault(file.stem.partition("-")[0], []).append(file)
        return kept

    def _read(self, text: str, simulation: Simulation, kept: dict[str, list[Path]]) -> _Stored | None:
        """The run of an experiment, if this or an earlier release has made it, perhaps with other code."""
        if self._others is None and _file_name_prefix(text) not in kept:
            files = [file for files in kept.values() for file in files]
            self._others = _index_by_present_text(files, self._read_text, self.folder or "")
            self._unread = len(files) > len({file for same in self._others.values() for file in same})
        fewer = _strip_digest_comments(text, _SINCE_FORMAT_6)
        texts = dict.fromkeys(map(_strip_code_records, (text, fewer, _text_with_paths(fewer, simulation))))
        forms = (str, strip_inner_entries, strip_dependency_digests)
        files = [file for form in forms for file in kept.get(_file_name_prefix(form(text)), [])]
        files += [file for each in texts for file in (self._others or {}).get(each, [])]
        if len(set(files)) > 1:
            files.sort(key=lambda file: bool(self._code_changes(file, simulation)))
        names = self._names_by_digest(simulation) if self._unread else ()
        for file in itertools.chain(files, (file for name in names for file in kept.get(name, []))):
            if (table := _read_metrics(file)) is not None:
                return file, table
        return None

    def _names_by_digest(self, simulation: Simulation) -> Iterator[str]:
        """Names that a file without its experiment's text may have."""
        lines = self._digest_lines(simulation, IN_DATA_LINE)
        return map(
            _file_name_prefix, digested_experiments.texts_of_cached_run(_with_plain_seed(simulation), lines)
        )

    def _write_metrics(self, tables: dict[str, pd.DataFrame], device: str) -> None:
        """Write metrics by their experiments' texts. The files appear together, each with a digest in its name."""
        assert self.folder is not None
        parts = [self.folder / f"{_file_name_prefix(text)}.part" for text in tables]
        try:
            for part, (text, table) in zip(parts, tables.items(), strict=True):
                written = pa.Table.from_pandas(make_parquet_compatible(table), preserve_index=False)
                metadata = {_TEXT: text.encode(), jobs.CACHE_FORMAT: b"%d" % FORMAT, _DEVICE: device.encode()}
                metadata[_REPLAY] = table.attrs.get(KEY, "null").encode()
                pq.write_table(
                    written.replace_schema_metadata((written.schema.metadata or {}) | metadata), part
                )
            for part, digest in [(part, file_digest(part)[:DIGITS]) for part in parts]:
                self._judged.add(part.replace(part.with_name(f"{part.stem}-{digest}.parquet")))
        except OSError as error:
            for part in parts:
                part.unlink(missing_ok=True)
            raise self._storage_error(error) from None
        with contextlib.suppress(OSError):  # it is tried again, and reported at the end
            self._upload()

    def _storage_error(self, error: OSError) -> ConfigError:
        return ConfigError(
            f"Runs cannot be stored in {self.folder}: {error.strerror or error}. Free some disk space, or choose "
            "another --folder."
        )


def _with_plain_seed(simulation: Simulation) -> Simulation:
    """Whether the seed was given matters only to a private run."""
    return (
        simulation if secret_noise.needs_key(simulation) else simulation.replaced(seed=int(simulation.seed))
    )


def _is_cache_file(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def _file_name_prefix(text: str) -> str:
    """The first part of a file's name."""
    return hashlib.sha256(text.encode()).hexdigest()[:24]


def _strip_data_directories(simulation: Simulation) -> Simulation:
    """The experiment with the names of its data files in place of their paths: digests identify them."""
    files = provenance.data_paths(simulation)
    return with_mapped_paths(simulation, lambda path: (Path(path).name or path) if path in files else path)


def _strip_digest_comments(text: str, digests: Collection[str]) -> str:
    """The text without the comments that hold these digests."""
    prefixes = tuple(f"# {name} " for name in digests)
    return "".join(line for line in text.splitlines(keepends=True) if not line.startswith(prefixes))


def _strip_code_records(text: str) -> str:
    """The text with only the names of the user's code."""
    return re.sub(r" code:[0-9a-f]{16}", "", strip_dependency_digests(text))


def _strip_code_lines(text: str) -> str:
    """The text without the comments that would warn of changed code when it is read."""
    return _strip_digest_comments(text, ["Own code:"])


def _text_with_paths(text: str, simulation: Simulation) -> str:
    """The text for files of earlier releases, which have no digest of the owners, so that the paths must agree."""
    return text.partition(OWNERS)[0] + "".join(paths_in_experiment(simulation.data))


def _index_by_present_text(
    files: list[Path], read_text: Callable[[Path], str], folder: Path | str
) -> dict[str, list[Path]]:
    """Index the files by this release's text of their experiments, which other releases may write differently."""
    by_text: dict[str, list[Path]] = {}
    for file in sorted(files, key=lambda file: -file.stat().st_mtime_ns):  # the newest have the nearest code
        with contextlib.suppress(OSError, ArrowException, ConfigError, UnicodeDecodeError):
            metadata = pq.read_schema(file).metadata or {}
            text = read_text(file)
            comments = [line for line in text.splitlines(keepends=True) if line.startswith("#")]
            code = _strip_digest_comments("".join(comments), READ_BY).splitlines(keepends=True)
            if text:
                simulation = reset_fields_with_effects(
                    Simulation.from_yaml(_strip_code_lines(text)), NO_NUMBER
                )
                again = (
                    "".join(code)
                    + config.dump(_strip_data_directories(_with_plain_seed(simulation)))
                    + "".join(comments[len(code) :])
                )
                key = (
                    again
                    if OWNERS in again
                    else _text_with_paths(again, with_moved_paths(simulation, folder))
                )
                for each in jobs.experiments_served(key, metadata):
                    by_text.setdefault(_strip_code_records(each), []).append(file)
    return by_text


def _read_metrics(file: Path) -> pd.DataFrame | None:
    """Stored metrics; None if the file is damaged."""
    _, dash, digest = file.stem.partition("-")  # format 1 wrote no digest
    try:
        if dash and file_digest(file)[:DIGITS] != digest:
            return None
        table = pd.read_parquet(file)
    except (OSError, MemoryError, ValueError, TypeError, KeyError, ArrowException):
        return None
    return table if "round" in table and {"loss", "bits_up"} & set(table) else None


def _outcome_status(outcome: Outcome) -> str:
    if isinstance(outcome, Exception):
        return "failed"
    return "diverged" if has_diverged(outcome) else "finished"
