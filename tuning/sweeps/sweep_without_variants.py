"""A sweep without variants: its runs, its folder and its results."""

from __future__ import annotations

import contextlib
import copy
import importlib.util
import tempfile
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

import pandas as pd

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._coordinator.run_folder.writer import make_parquet_compatible
from raysim._core.common.name_hints import instance_getattr_with_hint
from raysim._core.files.check_folder_names import require_valid_folder_name
from raysim._core.plugin import ConfigError, DataError
from raysim._core.user_code.import_paths import forbid_user_imports
from raysim._core.warning_categories import ResultWarning
from raysim._experiment.migrations import jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import provenance
from raysim._experiment.storage.file_io import normalise_path_or_url, png_bytes, write
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.report_files import replace_report_after_job
from raysim._jobs.event_reporting import job_reporting_context, join_or_start_job_reporting, report_start
from raysim._jobs.run_searches import run_searches
from raysim._jobs.stored_runs import record_code_now
from raysim._jobs.trial_checkpoints import remove_checkpoints
from raysim._report import formatted_table
from raysim._report.formatted_table import Format
from raysim._report.job_report_data import JobReport
from raysim._report.tuned_epsilon import tuned_column

from ..results import table as tables
from ..results.best_configuration import BestConfiguration, NoBest, why_no_best
from ..results.caveats import Verdict
from ..results.progress import SweepProgressReporter
from ..results.switched_off_methods import describe_switched_off
from ..search.default_ranges import neutral_values
from ..search.probing import count_looks
from ..search.staged_search import StagedSearch
from ..search.typed_spaces import reject_ineffective_fields
from ..storage import resuming
from ..storage.read_sweep_yaml import read_earlier_settings
from ..storage.run_records import Run, group_by_trial, run_report_paths
from ..storage.sweep_folder import RECORD, Folder
from ..storage.sweep_metadata import SweepOutline
from ..storage.sweep_record import SweepRecord, digest_runs, read_sweep_record
from ..storage.write_sweep_yaml import text_with_digests
from .definition import SweepDefinition
from .run_warnings import metric_warnings, require_runnable
from .running import make_search_job
from .running_sweep_state import OpenSweep
from .sweep_config import config_with_spaces

if TYPE_CHECKING:
    import optuna

    from raysim._report.notebook_figure import Figure

ROOT = Path("runs") / "sweeps"
BEST_ROWS = 10  # configurations in the main table of a report
NO_RUNS = "No run of this sweep has ended yet."


class Sweep:
    """A sweep and its runs, as ``sweep`` and ``Sweep.read`` return it.

    Args:
        definition: the sweep's definition. With only its outline, the sweep has tables and figures but cannot run.
        folder: a path or a URL; "auto" is ``runs/sweeps/<name>``, None writes nothing.

    Attributes:
        folder: the sweep's folder; None if it has none.
        runs: the runs that have ended, each with its ``trial``, ``seed``, ``values``, ``status`` and ``rows`` of
            metrics.
    """

    def __init__(
        self, definition: SweepDefinition | SweepOutline, folder: str | Path | None = "auto"
    ) -> None:
        self._search: StagedSearch | None = None
        self.definition = definition
        if folder == "auto":
            require_valid_folder_name("The sweep's name", definition.name)
            folder = ROOT / definition.name
        self.folder = None if folder is None else normalise_path_or_url(folder)
        self.runs: list[Run] = []
        self.may_restart = (
            True  # False if the sweep goes on without being asked to; see ``match_stored_runs``
        )
        self._total: int | None = None
        self._summary: tuple[list[Run], pd.DataFrame] | None = None

    if not TYPE_CHECKING:  # which would take any name for granted

        def __getattr__(self, name: str) -> Any:
            return instance_getattr_with_hint(self, name)

    def __repr__(self) -> str:
        fields = ", ".join(self.outline.spaces) or "no hyper-parameter"
        return f"<Sweep {self.outline.name!r} over {fields}; {len(self.runs)} of {self.total} runs>"

    def _repr_html_(self) -> str | None:
        """Table and figure, once a run has ended."""
        if not self.runs:
            return None
        report = self.report()
        if not report.figures:
            return report.html()
        return report.html(self.figure() if self._search else report.figure())

    @property
    def definition(self) -> SweepDefinition | SweepOutline:
        """What the sweep varies and ranks by; only its outline until a sweep that was read needs more."""
        return self._definition

    @definition.setter
    def definition(self, definition: SweepDefinition | SweepOutline) -> None:
        self._definition = definition
        self._summary = None
        self._record: SweepRecord | None = None
        before = self._search
        self._search = None
        if isinstance(definition, SweepDefinition):
            self._search = StagedSearch(definition)
            if before:
                self._search.allow(before.looks, before.max_runs)

    @property
    def outline(self) -> SweepOutline:
        """What tables and figures need to know of the sweep."""
        if isinstance(self.definition, SweepOutline):
            return self.definition
        return self.definition.outline

    @property
    def search(self) -> StagedSearch:
        """The search that decides on its runs. A sweep without its experiment raises ``ConfigError``."""
        self.require_experiment()
        assert self._search is not None
        return self._search

    @classmethod
    def read(cls, folder: str | Path, overrides: list[str] | None = None) -> Sweep:
        """Read a sweep with its runs so far. That needs no data, and imports none of your code.

        Only ``best``, ``best_yaml``, ``run`` and ``overrides`` need the experiment. They import its code, and refuse
        if that is gone or if components exist only in Python.

        Args:
            folder: folder of the sweep.
            overrides: changes for resuming it, such as ``sweep.seeds=5``.

        Raises:
            ConfigError: there is no sweep.
        """
        stored = Folder(normalise_path_or_url(folder))
        loaded = cls.of_folder(stored)
        jobs.announce_earlier_release(stored.place)
        if overrides:
            return cls(_read_definition(stored, overrides), folder)
        if loaded._record is None:  # it is running, was killed, or is of an earlier release
            with contextlib.suppress(ConfigError), forbid_user_imports("is code."):
                loaded.require_experiment()
        return loaded

    @classmethod
    def of_folder(cls, stored: Folder) -> Sweep:
        """Return the sweep in a folder, without its experiment."""
        runs = stored.runs()  # first, since this checks that they belong to sweep.yaml
        loaded = cls(SweepOutline.of_folder(stored), stored.place)
        loaded.runs = runs
        loaded._record = read_sweep_record(stored.place, runs)
        return loaded

    def require_experiment(self) -> None:
        """Build the experiment and the search of a sweep that was read, which imports the user's code."""
        if self._search is not None:
            return
        if self.folder is None:
            raise ConfigError("This sweep has only an outline, and no experiment.")
        self.definition = _read_definition(Folder(self.folder))
        search = self.search
        search.looks = (0, count_looks(self.runs))
        search.restore_trials(self.runs)
        search.tell(self.runs)
        while search.advance():  # to know how many runs an adaptive search has
            pass

    @property
    def exists(self) -> bool:
        """True if its folder holds a sweep."""
        return self.folder is not None and Folder(self.folder).exists

    @property
    def total(self) -> int:
        """The number of runs in the whole sweep."""
        if self._total is not None:
            return self._total
        if self._record:
            return self._record.total
        if self._search is None:
            return self.outline.block.count_runs(self.outline.count_trials(self.runs))
        return self._search.total

    def up_to(self, runs: list[Run]) -> Sweep:
        """Return a copy to be read, which has only these of the runs, and stays as it is while the search goes on."""
        view = copy.copy(self)
        view._total = len(runs) if len(runs) < len(self.runs) else self.total
        view.runs = list(runs)
        return view

    @with_job_snapshot
    @use_torch_defaults()
    def run(
        self,
        *,
        resume: bool = False,
        fresh: bool = False,
        progress: bool | None = None,
        tell: Callable[[str], Any] | None = None,
    ) -> Sweep:
        """Run the remaining runs; see ``sweep`` for the arguments."""
        self.require_experiment()
        self.may_restart = resume
        if isinstance(self.folder, Path) and self.exists and not fresh:
            resume = resume or not Folder(self.folder).empty
        if resume and self.folder is not None and self.exists:
            jobs.announce_earlier_release(self.folder)
            if stored := read_earlier_settings(self.folder):
                self.search.definition.keep_stored_defaults(stored)
            self.keep_earlier_fields()
        with (
            treat_batch_signals_as_ctrl_c(),
            job_reporting_context("sweep", self.outline.name, progress, tell),
            replace_report_after_job(self.folder, self.report),
            self.hold_open(resume, fresh) as opened,
        ):
            search = make_search_job(opened)
            report_start(self.folder)
            run_searches([search])
        return self

    @contextlib.contextmanager
    def hold_open(
        self,
        resume: bool,
        fresh: bool,
        progress: bool = False,
        tell: Callable[[str], Any] | None = None,
        label: str = "",
        digests: DigestCache | None = None,
    ) -> Iterator[OpenSweep]:
        """Lock the folder and take its runs; at the end write the results.

        ``progress`` and ``tell`` apply unless the sweep is part of a running job.
        """
        search = self.search
        definition = search.definition
        require_runnable(definition)
        reject_ineffective_fields(
            definition.known_experiments(), definition.spaces
        )  # a stored one still opens

        def open_in(folder: Folder, records: resuming.Records | None) -> OpenSweep:
            watch = SweepProgressReporter(search, self.runs, label)
            watch.report_stored_runs()
            return OpenSweep(definition, self.runs, folder, records=records, watch=watch, search=search)

        job = join_or_start_job_reporting("sweep", definition.name, progress, tell)
        if self.folder is None:
            with job, tempfile.TemporaryDirectory(prefix="raysim-sweep-") as place:
                yield open_in(Folder(Path(place)), None)
            return
        there = Folder(self.folder)
        there.check_resume_options(resume, fresh)
        with job, there.hold_lock():
            search.restart()
            record_code_now([definition.base])
            records = resuming.Records(definition, digests)
            text = text_with_digests(definition, records.digests)

            def match(stored_text: str, runs: list[Run]) -> list[Run] | None:
                return resuming.match_stored_runs(
                    stored_text,
                    text,
                    search,
                    runs,
                    folder=there.place,
                    records=records,
                    may_run_code=True,
                    may_restart=self.may_restart,
                )

            self.runs[:] = there.begin(text, resume, fresh, match)
            try:
                yield open_in(there, records)
            except BaseException:
                with contextlib.suppress(Exception):  # the first error is the one to show
                    self._write_results(there)
                raise
            remove_checkpoints(there.path)
            self._write_results(there)

    def keep_earlier_fields(self) -> None:
        """Hold out the examples that the stored sweep does, and vary no field that was not tuned yet when it began."""
        if self.folder is None or not self.exists:
            return
        definition = self.search.definition
        text = Folder(self.folder).text()
        definition.hold_out_as_stored(text)
        varied = read_earlier_settings(self.folder).get("sweep", {}).get("over", {}).keys()
        later = definition.declared - varied if varied and varied <= definition.spaces.keys() else set()
        if later:
            kept = {path: each.as_mapping() for path, each in definition.spaces.items() if path not in later}
            block = config_with_spaces(definition.block, kept)
            definition = SweepDefinition(definition.base, block, definition.name, holds_out=False)
        if not Folder(self.folder).empty:
            definition.measure_as_stored(text, self.folder)
        self.definition = definition

    def is_stored_in(self, folder: Path | str, digests: DigestCache) -> bool:
        """Return whether a folder holds a sweep of this experiment, with today's code, over the same fields."""
        there = Sweep(copy.copy(self.definition), folder)
        with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
            warnings.simplefilter("ignore")  # errors and warnings come when the sweep is opened
            there.keep_earlier_fields()
            return resuming.is_same_experiment(Folder(folder), there.search.definition, digests)
        return False

    def read_runs(self) -> None:
        """Take those runs from the folder that count in this sweep, and change nothing there."""
        self.search.restart()
        if self.folder is None or not self.exists:
            return
        there = Folder(self.folder)
        records = resuming.Records(self.search.definition)
        text = text_with_digests(self.search.definition, records.digests)
        runs = [*there.runs(), *there.unused_stored_runs()]
        placed = resuming.match_stored_runs(
            there.text(), text, self.search, runs, folder=self.folder, records=records
        )
        self.runs[:] = [run for run in (runs if placed is None else placed) if run.trial >= 0]

    # ---- results -----------------------------------------------------------------------------------------------

    def report(self) -> JobReport:
        """Return the verdict with all tables and charts, as the sweep's folder keeps them."""
        from ..results.sweep_report import (
            SweepReport,  # imported late, because matplotlib takes half a second
        )

        outline = self.outline
        if not self.runs:
            return JobReport("sweep", outline.name, NO_RUNS)
        parts = SweepReport(self.runs, outline)
        table = parts.ranking_table()
        return JobReport(
            kind="sweep",
            name=outline.name,
            verdict=parts.verdict(),
            table=table.shorten(BEST_ROWS),
            cautions=tuple(filter(None, (self.missing(), *self.notes(), outline.choice(self.runs)))),
            tables=tuple(parts.two_way_tables()),
            details=(table,) if len(table.rows) > BEST_ROWS else (),
            figures=(parts.charts(),) if outline.spaces else (),
        )

    def choice(self) -> str:
        """Compare the best configuration's test metric with the result of selecting on the test set."""
        outline = self.outline if self.outline.evaluation else self.search.definition.outline
        return outline.choice(self._require_runs())

    @overload
    def table(self, format: None = None, columns: Sequence[str] = ()) -> pd.DataFrame: ...

    @overload
    def table(self, format: Format, columns: Sequence[str] = ()) -> str: ...

    def table(self, format: Format | None = None, columns: Sequence[str] = ()) -> pd.DataFrame | str:
        """Return a row per configuration, best first, with mean and spread of the metric over seeds.

        Args:
            format: "text", "markdown", "latex" (with booktabs) or "html", with units and spread. None for numbers.
            columns: more columns of the metrics, beside those of the block. Private runs add ``run_epsilon``.
        """
        if format is not None:
            return formatted_table.render_tables([self.printed(None, columns)], format)
        if columns:
            return tables.as_shown(
                tables.summary_table(self._require_runs(), self.outline, _as_column_names(columns))
            )
        # A study's report asks dozens of times.
        if self._summary is None or list(map(id, self._summary[0])) != list(map(id, self.runs)):
            self._summary = list(self.runs), tables.summary_table(self._require_runs(), self.outline)
        return tables.as_shown(self._summary[1].copy())

    def to_optuna(self, metrics: Sequence[str] | Mapping[str, str] | str | None = None) -> optuna.Study:
        """Return an Optuna study with a trial for each configuration, for its plots of importance and Pareto fronts.

        Configurations that diverged or missed the target are failed trials, and those that were stopped are pruned.

        Args:
            metrics: the objectives: columns, each as the mean over seeds in the round of the sweep's metric. A
                mapping gives each "min" or "max". None for the sweep's metric.

        Raises:
            ConfigError: Optuna is not installed, or there is no such column.
        """
        if importlib.util.find_spec("optuna") is None:
            raise ConfigError("to_optuna needs Optuna, which is not installed. Run: pip install optuna")
        from ..results.as_optuna_study import to_optuna_study

        return to_optuna_study(self._require_runs(), self.outline, metrics)

    def trials(self) -> pd.DataFrame:
        """Return a row per run."""
        return tables.trials(self._require_runs(), self.outline, self._list_stop_reasons())

    def _list_stop_reasons(self) -> dict[str, str] | None:
        if self._record:
            return self._record.stop_reasons
        if not (self._search and tables.has_stop_rules(self._search.definition)):
            return None
        reasons = (tables.stop_reason(self._search.definition, run) for run in self.runs)
        return dict(zip(run_report_paths(self.runs), reasons, strict=True))

    def curves(self) -> pd.DataFrame:
        """Return the metrics of all runs in one table."""
        return tables.curves(self._require_runs())

    def printed(self, most: int | None = None, columns: Sequence[str] = ()) -> Any:
        """Return a table for rich to print, of the best ``most`` configurations or all."""
        table = self.table(None, columns).iloc[:most]
        printed = tables.table_with_units(table, self.outline, columns=_as_column_names(columns))
        printed = replace(printed, notes=self.notes())
        return replace(printed, title=f"{printed.title}. {self.missing()}") if self.missing() else printed

    def notes(self) -> tuple[str, ...]:
        """Return sentences that qualify the best configuration: a tie, a value at an edge, or others as good."""
        if self._record:
            return self._record.notes
        notes = metric_warnings(self._search.definition) if self._search else self.outline.cautions()
        notes += Verdict(self._require_runs(), self.outline).caveat_sentences()
        notes.append(self.describe_switched_off())
        with contextlib.suppress(ConfigError):  # there is no best
            notes.append(self._find_best().describe_length_mismatch() if self._search else "")
        return tuple(filter(None, notes))

    def describe_switched_off(self) -> str:
        """Return a sentence if the best configuration switches a part of the method off, as a strength of 0 does."""
        if self._record:
            return self._record.switched_off
        best = self.table().iloc[0]
        if self.outline.uses_pbt or pd.isna(best[tuned_column(self.outline.block.metric)]):
            return ""
        definition = self._search and self._search.definition
        neutral = neutral_values(definition.base, definition.spaces) if definition else {}
        return describe_switched_off(group_by_trial(self.runs)[best["trial"]][0].values, self.runs, neutral)

    def missing(self) -> str:
        """Return a sentence that says how many runs have no result, and why; "" if all have one."""
        total = self.total
        counts = {"failed": len(self.failed), "not ended": max(0, total - len(self.runs))}
        why = ", ".join(f"{number} {word}" for word, number in counts.items() if number)
        number = sum(counts.values())
        return why and f"Incomplete: no result for {number} of {total} runs ({why}), which may be better."

    def figure(self, parallel: bool = False) -> Figure:
        """Draw the metric over the hyper-parameters, or with ``parallel`` each configuration as a line across them.

        Values far worse than the rest are black, or triangles at the end of the axis. Where the metric is on an axis, a
        star is the best configuration, a hollow point was stopped by the scheduler, and a cross has no result.
        """
        from ..results import figures

        if not self.outline.spaces:
            raise ConfigError("This variant varies no hyper-parameter, so it has no figure of its own.")
        if self._search is None:
            self.outline.require_known(self.runs)
        draw = figures.parallel_coordinates if parallel else figures.figure
        return draw(self._require_runs(), self.outline)

    @property
    def failed(self) -> list[Run]:
        """Runs that failed, each with its traceback."""
        return [run for run in self.runs if run.status == "failed"]

    def best(self) -> Simulation:
        """Return the experiment of the best configuration; in a tie that of the first, with a warning.

        With ``at: best`` or a budget, it ends in the round in which its first seed had its value.

        Raises:
            NoBest: every configuration diverged, failed or missed the target.
        """
        if tie := Verdict(self._require_runs(), self.outline).describe_tie():
            warnings.warn(tie, ResultWarning, stacklevel=2)
        return self._find_best().experiment()

    def best_yaml(self) -> str:
        """Return the best experiment as a file for ``raysim run``, with its result in the first lines."""
        best = self._find_best()
        experiment = best.experiment().replaced(name=f"{self.outline.name}-best")
        notes = filter(
            None, (best.describe_result(), self.missing(), *best.describe_experiment(), *self.notes())
        )
        comments = "".join(f"# {' '.join(note.split())}\n" for note in notes)
        return comments + provenance.experiment_text(experiment)

    def why_no_best(self) -> str:
        """Explain why no configuration is the best, and what to try."""
        return why_no_best(self._require_runs(), self.outline)

    def _find_best(self) -> BestConfiguration:
        if self._search is None and pd.isna(self.table()[tuned_column(self.outline.block.metric)].iloc[0]):
            raise NoBest(self.why_no_best())
        return BestConfiguration(self._require_runs(), self.search.definition)

    def _require_runs(self) -> list[Run]:
        if not self.runs:
            raise ConfigError(NO_RUNS)
        return self.runs

    # ---- the folder --------------------------------------------------------------------------------------------

    def _write_results(self, there: Folder) -> None:
        """Tables, the best experiment and the figure."""
        if not self.runs:
            return
        folder = there.path
        try:
            write(folder / "trials.parquet", make_parquet_compatible(self.trials()).to_parquet())
            write(folder / "curves.parquet", make_parquet_compatible(self.curves()).to_parquet())
            try:
                write(folder / "best.yaml", self.best_yaml())
            except NoBest:
                (folder / "best.yaml").unlink(missing_ok=True)
            record = SweepRecord(
                runs=digest_runs(self.runs),
                total=self.total,
                notes=self.notes(),
                switched_off=self.describe_switched_off(),
                stop_reasons=self._list_stop_reasons(),
            )
            write(folder / RECORD, record.to_json())
            if self.outline.spaces and not there.has_current_figure():
                write(folder / "sweep.png", png_bytes(self.figure()))
        except OSError as error:
            raise ConfigError(
                f"Tables and figure cannot be written to {folder}: {error}. "
                f"Free some space, then: {there.again}"
            ) from None


def _read_definition(stored: Folder, overrides: list[str] | None = None) -> SweepDefinition:
    text = stored.text()
    if text.startswith("# Not complete"):
        raise ConfigError(
            f"{stored.place}/sweep.yaml is not complete ({text.splitlines()[0].strip('# ')}). Resume it from Python: "
            "raysim.tuning.sweep(experiment, over, folder=..., resume=True)."
        )
    return SweepDefinition.read_stored(text, stored.place, overrides)


def _as_column_names(columns: Sequence[str]) -> Sequence[str]:
    return [columns] if isinstance(columns, str) else columns
