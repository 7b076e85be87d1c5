"""A cache of runs on disk: a repeated command continues after an interruption, and runs only what is new."""

from __future__ import annotations

import contextlib
import functools
import json
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pandas as pd

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._coordinator.replay.judging import StaleRuns, StoredRun
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._core.user_code.record_comparison import (
    list_records,
    strip_dependency_digests,
)
from raysim._experiment import config
from raysim._experiment.migrations import jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, folder_lock
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.recorded_metrics import with_recorded_metrics
from raysim._experiment.storage.renamed_code import find_renaming
from raysim._experiment.storage.result_matching import CodeChange, ExperimentRecord
from raysim._jobs import stored_runs
from raysim._jobs.event_reporting import job_reporting_context, notify, report, report_start
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.runner import Runner
from raysim._jobs.study.run_folders import run_folder_in_study
from raysim._jobs.trial_checkpoints import remove_checkpoints
from raysim._report.headline_metric import is_personalised_run, metrics_table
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
from .migrate_cached_runs import NAME, migrate_cached_runs, read_cached_tables
from .run_log import LOG, RunLog
from .run_records import Run, identify_run, with_metrics

TRIED = "tried"
"""The sub-folder with the log."""
_CURE = "Undo the change; start again with --fresh; or choose another --folder."


class RunCache:
    """Metrics of finished runs by their experiments.

    A search depends only on the metrics it sees, so nothing else is stored: repeated with the same experiment it takes
    the same steps, and with another value or seed it finds the runs that it has in common.

    Args:
        folder: folder in which ``tried`` has the log of the runs; None stores nothing.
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
        self.folder = folder and folder / TRIED
        self.fresh = fresh
        self.tell = tell
        self.shown = shown or folder
        self.progress = progress
        self.found = 0
        self._upload = upload
        self._find_renaming = functools.cache(lambda records: find_renaming([records], experiments))
        self._digests = DigestCache()
        self._log = self.folder and RunLog(self.folder, f"{self.shown}/{TRIED}")
        self._judged: set[int] = set()  # the ids of runs that the present job has made, or has found to fit
        self._unfit: list[CodeChange] = []  # changes of code that replay has not excused
        if self.folder is None or self._log is None:
            return
        names = [name for name in file_io.list_folder(self.folder) if not folder_lock.is_system_file(name)]
        ours = [name for name in names if name == LOG or NAME.fullmatch(name)]
        if names and not ours:
            raise ConfigError(f"{folder_lock.not_empty(self.folder, names)} Choose another with --folder.")
        if not self.folder.exists():
            folder_lock.require_safe_root_folder(self.folder.parent)
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            if fresh:
                remove_checkpoints(self.folder)
                for name in ours:
                    (self.folder / name).unlink()
            self._log.drop_partial_line()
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
        if isinstance(labels, str):
            labels = [labels] * len(simulations)
        wanted = {i: self._identify(each) for i, each in enumerate(simulations) if self.folder}
        found: dict[int, Outcome] = {
            i: metrics_table(run.rows, is_personalised_run(simulations[i]))
            for i, run in self._find_fitting_runs(wanted, simulations).items()
        }
        if found and not self.found:
            notify(f"Some runs are taken from {self.shown}; --fresh repeats them.")
        self.found += len(found)
        for i in found:
            report(RunsEnded(labels[i], "reused"))

        def keep(ended: dict[int, Outcome], _: float) -> None:
            found.update(ended)
            tables = {i: each for i, each in ended.items() if isinstance(each, pd.DataFrame)}
            if self.folder:
                device = runner.hardware.device_of(simulations[0].placement)
                self._add([with_metrics(wanted[i], table, device) for i, table in tables.items()])
            for i, each in ended.items():
                report(RunsEnded(labels[i], _outcome_status(each)))

        # Equal experiments may train side by side, so each needs its own checkpoint.
        texts = [_checkpoint_name(wanted[i]) if wanted else "" for i in range(len(simulations))]
        identities = [text + "\n" * texts[:i].count(text) for i, text in enumerate(texts)]
        left = [PlannedRun(i, each, identities[i]) for i, each in enumerate(simulations) if i not in found]
        stacks = [[run] for run in left]
        if may_stack:
            groups = stackable_groups([run.simulation for run in left])
            stacks = [[left[i] for i in group] for group, _ in groups]
        store = RunResultSink(keep, self.folder)
        runner.each(lambda stack: run_vectorised_group(runner, stack, store, may_divide=may_divide), stacks)
        return [found[i] for i in range(len(simulations))]

    def _identify(self, simulation: Simulation) -> Run:
        if hidden := config.opaque(simulation):
            raise ConfigError(
                f"Runs cannot be stored: {', '.join(hidden)} exists only in Python and could not be recognised later. "
                "Leave out the folder."
            )
        return identify_run(simulation, self._digests)

    @functools.cached_property
    def _stored(self) -> dict[str, list[Run]]:
        """The runs by ``_key_without_code``, the oldest first."""
        stored: dict[str, list[Run]] = {}
        if self.folder and self._log:
            logged = (run for _, run, _ in self._log.read())
            for run in (*migrate_cached_runs(self.folder, self._in_todays_names), *logged):
                run.record = json.loads(self._in_todays_names(json.dumps(run.record)))
                stored.setdefault(_key_without_code(run), []).append(run)
        return stored

    def _in_todays_names(self, text: str) -> str:
        return self._find_renaming("\n".join(list_records(text))).translate(text)

    def _find_fitting_runs(self, wanted: dict[int, Run], simulations: Sequence[Simulation]) -> dict[int, Run]:
        """Return the stored runs that today's code would give, by the numbers of their experiments."""
        found = {}
        unjudged = {}
        for i, run in wanted.items():
            record = _record_of(run)
            keys = {_key_without_code(replace(run, record=json.loads(key))) for key in record.keys}
            alike = [each for key in sorted(keys) for each in reversed(self._stored.get(key, ()))]
            if not alike:
                continue
            changes = [
                [] if each.record == run.record else _record_of(each).code_changes(simulations[i])
                for each in alike
            ]
            found[i], of_run = min(zip(alike, changes, strict=True), key=lambda pair: bool(pair[1]))
            if id(found[i]) not in self._judged:
                unjudged[i] = self._describe_run(found[i], simulations[i], of_run)
        for i in unjudged.keys() - self._select_fitting_runs(unjudged):
            del found[i]
        self._judged.update(map(id, found.values()))
        return found

    def _describe_run(self, run: Run, simulation: Simulation, changes: list[CodeChange]) -> StoredRun:
        return StoredRun(
            name=f"a run with seed {run.seed} in {self.shown}",
            build=lambda: simulation,
            rows=table_to_metric_rows(pd.DataFrame(run.rows)),
            digests=run.replay,
            seconds=run.seconds * max(1, simulation.placement.actors),
            device=run.device or "cpu",
            changes=changes,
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
        evaluations = (
            _record_of(runs[0]).to_json()["fields"].get("evaluation", {}) for runs in self._stored.values()
        )
        texts = dict.fromkeys(
            json.dumps({"evaluation": {"metrics": each.get("metrics", [])}}) for each in evaluations
        )
        begun = [with_recorded_metrics(simulation, text, self.shown or "") for text in texts]
        if not begun or any(each is simulation for each in begun):
            return simulation
        added = simulation.evaluation.measured - begun[0].evaluation.measured
        columns = [needed, *(rule.column or "" for rule in simulation.stop)]
        return simulation if any(name in column for name in added for column in columns) else begun[0]

    def device(self) -> str:
        """Return the kind of device that a stored run has trained on; "" if none says so."""
        return next((runs[0].device for runs in self._stored.values()), "")

    def tidy(self) -> None:
        """Delete the checkpoints that a job has not needed, and forget what it has judged."""
        self._judged.clear()
        self._unfit.clear()
        if self.folder:
            remove_checkpoints(self.folder)

    def _add(self, runs: list[Run]) -> None:
        """Store runs that have ended together."""
        assert self._log is not None
        for run in runs:
            self._stored.setdefault(_key_without_code(run), []).append(run)
        self._judged.update(map(id, runs))
        try:
            self._log.append(runs)
        except OSError as error:
            raise self._storage_error(error) from None
        with contextlib.suppress(OSError):  # it is tried again, and reported at the end
            self._upload()

    def _storage_error(self, error: OSError) -> ConfigError:
        return ConfigError(
            f"Runs cannot be stored in {self.folder}: {error.strerror or error}. Free some disk space, or choose "
            "another --folder."
        )


def read_tried_metrics(place: Path | str) -> dict[str, pd.DataFrame]:
    """Return the metrics of the runs in a folder, each by the beginning of its file's name or by its line."""
    folder = run_folder_in_study(place, TRIED)
    tables = {name[:8]: table for name, table, _ in read_cached_tables(folder)}
    return tables | {str(line): pd.DataFrame(run.rows) for line, run, _ in RunLog(folder, folder).read()}


def _record_of(run: Run) -> ExperimentRecord:
    return ExperimentRecord(**run.record or {"fields": {}})


def _key_without_code(run: Run) -> str:
    """Return a text that runs share if they differ at most in the user's code."""
    text = json.dumps([replace(_record_of(run), code={}).to_json(), run.values, run.seed], sort_keys=True)
    return re.sub(r" code:[0-9a-f]{16}", "", strip_dependency_digests(text))


def _checkpoint_name(run: Run) -> str:
    return f"{_record_of(run).checkpoint_key} {run.values} {run.seed}"


def _outcome_status(outcome: Outcome) -> str:
    if isinstance(outcome, Exception):
        return "failed"
    return "diverged" if has_diverged(outcome) else "finished"
