"""A sweep with variants, and its folder.

variants.json    the sweep's name, the sub-folder of each variant, and the tests between their winners
best.yaml        the experiment of the best configuration of all
sweep.png        each variant's result against the number of trials
VARIANT/         the folder of a sweep; see sweep_folder.py
"""

from __future__ import annotations

import contextlib
import copy
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

import numpy as np
import pandas as pd

from raysim._actors.snapshot.code_snapshot import with_job_snapshot
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.files.check_folder_names import command, require_valid_folder_name
from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import format_field_value, names
from raysim._experiment.migrations import jobs
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, folder_lock
from raysim._experiment.storage.input_digests import DigestCache
from raysim._experiment.storage.job_lock import lock_job_folder
from raysim._experiment.storage.report_files import replace_report_after_job
from raysim._jobs.event_reporting import (
    job_reporting_context,
    join_or_start_job_reporting,
    report,
    report_start,
)
from raysim._jobs.progress_file import is_progress_file
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.study.comparable_metrics import find_differing_fields, number_meanings
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.folder_names import assign_folders, folder_names_by_label
from raysim._jobs.study.outcomes_for_tests import read_samples
from raysim._jobs.study.pairwise_tests import PairwiseTests
from raysim._jobs.study.run_folders import TUNING, run_folder_in_study
from raysim._jobs.study.study_record import BestSoFar
from raysim._jobs.study.variants import prefix_errors_with_variant
from raysim._jobs.study.verdict import (
    describe_verdicts,
    format_cell_labels,
    quote_first_names,
    summarise_verdict,
)
from raysim._report import column_formatting, run_scoring
from raysim._report.chart_data import ChartGroup
from raysim._report.formatted_table import Format, WrittenTable, render_tables
from raysim._report.job_events import Planned
from raysim._report.job_report_data import JobReport
from raysim._report.paired_statistics import equal
from raysim._report.tuned_epsilon import tuned_column

from ..results import ranking_criterion, table as tables
from ..results.best_configuration import NoBest
from ..storage.read_sweep_yaml import read_earlier_settings
from ..storage.run_records import Run, group_by_trial, run_report_paths
from ..storage.sweep_folder import VARIANTS, Folder, is_half_written
from ..storage.sweep_metadata import SweepOutline
from ..storage.sweep_record import digest_runs
from ..storage.variants_file import Comparison, StoredVariants, read_variants
from ..sweeps.definition import SweepDefinition
from ..sweeps.running import make_search_job
from ..sweeps.running_sweep_state import OpenSweep
from ..sweeps.sweep_without_variants import NO_RUNS, ROOT, Sweep
from .remove_variant_sweeps import remove_variant_sweeps
from .special_case_variants import link_special_cases
from .variant_headroom import VariantTrials

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure

EDGE = "†"
EDGE_NOTE = f"{EDGE} The value is the smallest or largest that was tried; a better one may lie beyond."
OPTIMISM_NOTE = "A winner looks too good on the seeds that chose it; a tuned study compares on new ones."
JOB_FILE = "variants.yaml"
"""The text of a submitted sweep, which its job writes into the folder."""


class VariantSweep:
    """A sweep of each of several variants, as ``sweep`` and ``VariantSweep.read`` return it.

    Args:
        name: name of the sweep.
        definitions: each variant's, by label.
        folder: a path or a URL; "auto" is ``runs/sweeps/<name>``, None writes nothing.
        grid: the conditions of a study, of which each gets a panel in the figure.

    Attributes:
        variants: each variant's ``Sweep`` by label, with its own table, figure and winner.
        folder: the sweep's folder; None if it has none.
    """

    def __init__(
        self,
        name: str,
        definitions: Mapping[str, SweepDefinition | SweepOutline],
        folder: str | Path | None = "auto",
        grid: Grid | None = None,
    ) -> None:
        self._grid = grid or Grid.without_conditions(definitions)
        if folder == "auto":
            require_valid_folder_name("The sweep's name", name)
            folder = ROOT / name
        self.name = name
        self.folder = None if folder is None else file_io.normalise_path_or_url(folder)
        self._folders = folder_names_by_label(list(definitions))
        self._comparison: Comparison | None = None
        self.variants = {
            label: Sweep(definition, self.folder and run_folder_in_study(self.folder, self._folders[label]))
            for label, definition in definitions.items()
        }

    def __repr__(self) -> str:
        return (
            f"<VariantSweep {self.name!r}: {', '.join(self.variants)}; {len(self.runs)} of {self.total} runs>"
        )

    def _repr_html_(self) -> str | None:
        """Table and figure, once a run has ended."""
        return self.report().html(self.figure()) if self.runs else None

    @classmethod
    def read(cls, folder: str | Path, overrides: list[str] | None = None) -> VariantSweep:
        """Read a sweep with its runs so far; ``overrides``, for resuming it, apply to every variant.

        Raises:
            ConfigError: there is no such sweep.
        """
        place = file_io.normalise_path_or_url(folder)
        stored = read_variants(place)
        jobs.announce_earlier_release(place)
        variants = {
            label: Sweep.read(run_folder_in_study(place, each), overrides)
            for label, each in stored.folders.items()
        }
        return cls.of_sweeps(stored, variants, place)

    @classmethod
    def of_sweeps(cls, stored: StoredVariants, variants: dict[str, Sweep], place: Path | str) -> VariantSweep:
        """Return the sweep in a folder, given those of its variants that have been read."""
        loaded = cls(stored.name, {label: each.outline for label, each in variants.items()}, place)
        loaded.variants = variants
        loaded.use_folders(stored.folders)
        if stored.comparison and stored.comparison.runs == digest_runs(loaded.runs):
            loaded._comparison = stored.comparison
        return loaded

    def up_to(self, runs: Mapping[str, list[Run]]) -> VariantSweep:
        """Return a copy to be read, in which each variant has only these of its runs."""
        view = copy.copy(self)
        view.variants = {label: each.up_to(runs[label]) for label, each in self.variants.items()}
        return view

    @property
    def exists(self) -> bool:
        """True if its folder holds a sweep with variants."""
        return self.folder is not None and VARIANTS in file_io.list_folder(self.folder)

    @with_job_snapshot
    @use_torch_defaults()
    def run(
        self,
        *,
        resume: bool = False,
        fresh: bool = False,
        progress: bool | None = None,
        tell: Callable[[str], Any] | None = None,
        further: int = 0,
    ) -> VariantSweep:
        """Run the remaining runs; see ``sweep`` for the arguments. ``further`` runs follow, for the time left."""
        self._comparison = None
        for each in self.variants.values():
            each.require_experiment()
            each.may_restart = resume
        resume = resume or (not fresh and isinstance(self.folder, Path) and self.exists)
        if resume and self.folder is not None and self.exists:
            jobs.announce_earlier_release(self.folder)
            self.locate()
            self._keep_earlier_defaults()
        with (
            job_reporting_context("sweep", self.name, progress, tell),
            replace_report_after_job(self.folder, self.report),
            self.hold_open(resume, fresh) as list_searches,
        ):
            searches = list_searches()
            report(Planned(list(searches)[-1], further, part="further"))
            report_start(self.folder)
            run_searches(searches.values())
            if self.runs:
                self._comparison = self._compare_winners()
                self._write_variants()
        return self

    def _keep_earlier_defaults(self) -> None:
        """Let the variants go on as an earlier release began them. Those that join hold out the same test examples."""
        trees = {label: read_earlier_settings(each.folder) for label, each in self.variants.items()}
        first = next(filter(None, trees.values()), None)
        if first is None:
            return
        for label, each in self.variants.items():
            each.search.definition.keep_stored_defaults(trees[label] or first, only_tests=not trees[label])

    @contextlib.contextmanager
    def hold_open(
        self, resume: bool, fresh: bool, tell: Callable[[str], Any] | None = None
    ) -> Iterator[Callable[[], dict[str, Search]]]:
        """Lock the folders, and at the end write the results.

        It yields a function that returns the variants' searches with the work that they have left, special cases
        first. ``tell`` applies unless the sweep is part of a running job.
        """
        self._check_folder_usable(resume, fresh)
        if resume:
            for each in self.variants.values():
                each.keep_earlier_fields()
        labels = link_special_cases({label: each.search for label, each in self.variants.items()})
        opened: dict[str, OpenSweep] = {}
        digests = DigestCache()  # variants mostly have the same data
        with (
            treat_batch_signals_as_ctrl_c(),
            join_or_start_job_reporting("sweep", self.name, False, tell),
            lock_job_folder(self.folder, "sweep"),
        ):
            with contextlib.ExitStack() as stack:
                if fresh:
                    self._remove_earlier_sweeps()
                if (
                    fresh or not self.exists
                ):  # so that a start that fails leaves a folder which can be resumed
                    self._write_variants()
                for label in labels:
                    each = self.variants[label]
                    with prefix_errors_with_variant(label):
                        held = each.hold_open(
                            resume=resume and each.exists, fresh=fresh, label=label, digests=digests
                        )
                        opened[label] = stack.enter_context(held)
                    cases = each.search.special_cases
                    opened[label].special_cases = [s for s in opened.values() if s.search in cases]
                self._write_variants()
                yield lambda: {label: make_search_job(each) for label, each in opened.items()}
            self._write_results()

    def locate(self) -> dict[str, str]:
        """Give each variant the sub-folder that holds its sweep, under whichever label; return them by label."""
        root = self.folder
        if root is None or not self.exists:
            return self._folders
        # A study of another name may share the folder, and variants.json is that of the last.
        others = {name: "" for name, size in file_io.folder(root).names().items() if size == 0}
        own = self._read_own_folders()
        digests = DigestCache()

        def find(label: str, names: list[str]) -> str | None:
            places = {name: run_folder_in_study(root, name) for name in names if name in own}
            return next(
                (n for n, place in places.items() if self.variants[label].is_stored_in(place, digests)), None
            )

        self.use_folders(assign_folders(self.variants, {n: "" for n in others if n not in own} | own, find))
        return self._folders

    def use_folders(self, folders: Mapping[str, str]) -> None:
        """Set the sub-folder of each variant."""
        self._folders = {label: folders[label] for label in self.variants}
        for label, each in self.variants.items():
            each.folder = self.folder and run_folder_in_study(self.folder, folders[label])

    def _read_own_folders(self) -> dict[str, str]:
        """Return the sub-folders that this sweep has had, each with its last label."""
        with contextlib.suppress(ConfigError):  # the folder is new, or its list of variants is damaged
            if self.folder is not None:
                stored = read_variants(self.folder)
                if stored.name == self.name or Path(self.folder).name != TUNING:
                    return stored.labels
        return {}

    def _remove_earlier_sweeps(self) -> None:
        if self.folder is None:
            return
        names, own = {self.name}, self._read_own_folders()
        if own:
            names.add(read_variants(self.folder).name)
        remove_variant_sweeps(self.folder, names, {*self._folders.values(), *own})

    def _check_folder_usable(self, resume: bool, fresh: bool) -> None:
        if self.folder is None:
            return
        if not self.exists:
            ours = [
                name
                for name in file_io.list_folder(self.folder)
                if not (
                    folder_lock.is_system_file(name)
                    or name == JOB_FILE
                    or is_half_written(name)
                    or is_progress_file(self.folder, name)
                )
            ]
            if Folder(self.folder).exists:
                raise StaleRuns(f"{self.folder} holds a sweep without variants.", "Choose another --folder.")
            if ours:
                raise ConfigError(
                    f"{folder_lock.not_empty(self.folder, ours)} It holds no sweep. Choose another --folder."
                )
        if resume and (fresh or not self.exists):
            Folder(self.folder).check_resume_options(resume, fresh)
        if self.exists and not (resume or fresh):
            read_variants(self.folder)
            raise ConfigError(
                f"{self.folder} already holds a sweep. Resume it with: {command('sweep', '--resume', self.folder)}; "
                "remove it with --fresh; or choose another --folder."
            )

    def _write_variants(self) -> None:
        there = set(file_io.list_folder(self.folder) if self.folder else ()) - set(self._folders.values())
        earlier = {name: label for name, label in self._read_own_folders().items() if name in there}
        self._write_file(
            VARIANTS, StoredVariants(self.name, self._folders, earlier, self._comparison).to_json()
        )

    def _write_results(self) -> None:
        if self.folder is None or not self.runs:
            return
        self._write_file("sweep.png", file_io.png_bytes(self.figure()))
        try:
            self._write_file("best.yaml", self.best_yaml())
        except NoBest:
            file_io.folder(self.folder).remove("best.yaml")

    def _write_file(self, name: str, content: str | bytes) -> None:
        if self.folder is None:
            return
        try:
            if isinstance(self.folder, Path):
                self.folder.mkdir(parents=True, exist_ok=True)
            file_io.folder(self.folder).write(name, content)
        except OSError as error:
            raise ConfigError(f"The sweep's folder {self.folder} cannot be written: {error}.") from None

    # ---- results -----------------------------------------------------------------------------------------------

    @property
    def runs(self) -> list[Run]:
        """The runs of all variants that have ended."""
        return [run for each in self.variants.values() for run in each.runs]

    @property
    def failed(self) -> list[Run]:
        """Runs that failed, each with its traceback."""
        return [run for run in self.runs if run.status == "failed"]

    @property
    def total(self) -> int:
        """The number of runs in the whole sweep."""
        return sum(each.total for each in self.variants.values())

    @overload
    def table(self, format: None = None, columns: Sequence[str] = ()) -> pd.DataFrame: ...

    @overload
    def table(self, format: Format, columns: Sequence[str] = ()) -> str: ...

    def table(self, format: Format | None = None, columns: Sequence[str] = ()) -> pd.DataFrame | str:
        """Return the variants' tables, the best variant first; see ``Sweep.table``.

        As numbers they are one table with a column ``variant``. As text, the table of the winners follows.
        """
        if format is not None:
            return render_tables(self._formatted_tables(None, columns), format)
        return self._join_tables(
            {label: self.variants[label].table(None, columns) for label in self._ranked_labels()}
        )

    def winners(self, columns: Sequence[str] = ()) -> pd.DataFrame:
        """Return the first row of each variant's table by label, the best first, and its number of ``trials``."""
        ranked = {label: self.variants[label].table(None, columns) for label in self._ranked_labels()}
        firsts = {label: table.head(1).assign(trials=len(table)) for label, table in ranked.items()}
        return self._join_tables(firsts).set_index("variant")

    def trials(self) -> pd.DataFrame:
        """Return a row per run, with its ``variant``."""
        return self._join_tables({label: each.trials() for label, each in self._variants_with_runs().items()})

    def curves(self) -> pd.DataFrame:
        """Return the metrics of all runs in one table, with their ``variant``."""
        return self._join_tables({label: each.curves() for label, each in self._variants_with_runs().items()})

    def _join_tables(self, tables: dict[str, pd.DataFrame]) -> pd.DataFrame:
        """One table, which begins with the variant and all varied fields."""
        rows = [
            {"variant": label, **row} for label, table in tables.items() for row in table.to_dict("records")
        ]
        table = pd.DataFrame(rows)
        fields = [path for each in self.variants.values() for path in each.definition.spaces if path in table]
        return table.reindex(columns=list(dict.fromkeys(["variant", *fields, *table.columns])))

    def _variants_with_runs(self) -> dict[str, Sweep]:
        if not self.runs:
            raise ConfigError(NO_RUNS)
        return {label: each for label, each in self.variants.items() if each.runs}

    def _ranked_labels(self) -> list[str]:
        """The labels of the variants with runs, that with the best winner first."""

        def rank(label: str) -> tuple[bool, float, float]:
            definition = self.variants[label].definition
            row = self.variants[label].table().iloc[0]
            mean = row[tuned_column(definition.block.metric)] * (-1 if definition.mode == "max" else 1)
            return (True, 0, 0) if math.isnan(mean) else (False, row.get("missed", 0) / row["runs"], mean)

        return sorted(self._variants_with_runs(), key=rank)

    def winner_runs(self, label: str) -> list[Run]:
        """Return the runs of the configuration in the first row of a variant's table."""
        found = self.variants[label]
        return group_by_trial(found.runs)[found.table().iloc[0]["trial"]]

    def edges(self, label: str) -> tuple[str, ...]:
        """Return the hyper-parameters whose value in a variant's winner is the smallest or largest that was tried."""
        found = self.variants[label]
        return tables.fields_at_edge(found.table(), found.runs, found.outline)

    def values_text(self, label: str) -> str:
        """Return the values of a variant's winner, such as "lr=0.3, mu=0.01†"; the mark is for an edge."""
        values = self.winner_runs(label)[0].values
        edges = self.edges(label)
        # All fields of all variants, so that "lr" means the same in every row.
        paths = [path for each in self.variants.values() for path in each.definition.spaces]
        short = unique_path_suffixes(list(dict.fromkeys(paths)))
        return ", ".join(
            f"{short[path]}={format_field_value(v)}{EDGE * (path in edges)}" for path, v in values.items()
        )

    def printed(self, most: int | None = None) -> Any:
        """Return for rich to print each variant's best ``most`` configurations, or all, and then the winners."""
        from rich.console import Group

        return Group(*self._formatted_tables(most, ()))

    def _formatted_tables(self, most: int | None, columns: Sequence[str]) -> list[WrittenTable]:
        swept = self._variants_with_spaces().values()
        return [*(each.printed(most, columns) for each in swept), self.winners_table(columns)]

    def winners_table(self, columns: Sequence[str] = ()) -> WrittenTable:
        """Return the winners with units, the best first."""
        table = replace(self.bare_winners_table(columns), notes=self.notes())
        return replace(table, title=f"{table.title}. {self.missing()}") if self.missing() else table

    def bare_winners_table(self, columns: Sequence[str] = (), folder: str = "") -> WrittenTable:
        """Return the winners without any sentences; ``folder`` comes before the paths of their runs."""
        winners = self.winners(columns)
        outline = self.variants[winners.index[0]].outline
        metric = tuned_column(outline.block.metric)
        more = tables.extra_column_names(outline, columns, winners.columns)
        rows = []
        for label, row in winners.to_dict("index").items():
            own = self.variants[str(label)].definition
            result = tables.format_metric_cell(tuned_column(own.block.metric), row, len(own.seeds))
            further = [tables.format_extra_cell(name, row) for name in more]
            rows.append(
                (str(label), self.values_text(str(label)) or "–", str(row["trials"]), result, *further)
            )
        heads = ("variant", "best values", "trials", *map(column_formatting.label, [metric, *more]))
        best = [i for i, mean in enumerate(winners[metric]) if equal(mean, winners[metric].iloc[0])]
        measure = ranking_criterion.describe_ranking_metric(metric, outline.block.at)
        title = f"{self.name}: the winner of each variant, by {measure}"
        runs = [
            (i, 3, run_report_paths(self.winner_runs(label), folder + self._folders[label]))
            for i, label in enumerate(winners.index)
        ]
        return WrittenTable(title, heads, tuple(rows), frozenset((i, 3) for i in best), runs=tuple(runs))

    def notes(self) -> tuple[str, ...]:
        """Return sentences that qualify the comparison of the winners."""
        begun = self._variants_with_runs()
        sentences = [EDGE_NOTE] if any(map(self.edges, begun)) else []
        sentences += self.describe_switched_off()
        sentences += self._compare_winners().notes
        if self._variants_with_spaces():
            sentences.append(OPTIMISM_NOTE)
        return tuple(filter(None, sentences))

    def _variants_with_spaces(self) -> dict[str, Sweep]:
        return {label: each for label, each in self._variants_with_runs().items() if each.definition.spaces}

    def _describe_metric_mismatch(self) -> str:
        """Return a sentence if the metric means different things for the variants."""
        known = [
            each.definition
            for each in self._variants_with_runs().values()
            if isinstance(each.definition, SweepDefinition)
        ]
        bases = {each.name: each.base for each in known}
        if fields := bases and find_differing_fields(known[0].block.metric, number_meanings(bases).values()):
            what = "tokens" if "data.tokenizer" in fields else "losses"
            return f"The variants have different {what}. Rank by a metric that they share."
        return ""

    def report(self) -> JobReport:
        """Return the verdict with all tables and charts, as the sweep's folder keeps them."""
        from ..results.sweep_report import (
            SweepReport,  # imported late, because matplotlib takes half a second
        )
        from .best_by_trials_figure import chart_best_by_trial_count

        if not self.runs:
            return JobReport("sweep", self.name, NO_RUNS)
        details = [
            replace(
                SweepReport(each.runs, each.outline).ranking_table(self._folders[label]), notes=each.notes()
            )
            for label, each in self._variants_with_spaces().items()
        ]
        best = self.variants[self._ranked_labels()[0]]
        cautions = [*self.cautions(), best.outline.choice(best.runs), OPTIMISM_NOTE if details else ""]
        table = self.bare_winners_table()
        return JobReport(
            kind="sweep",
            name=self.name,
            verdict=self._compare_winners().verdict,
            table=table,
            cautions=tuple(filter(None, cautions)),
            details=tuple(details),
            figures=(chart_best_by_trial_count(self.list_best_so_far()), *self.chart_searches()),
        )

    def _compare_winners(self) -> Comparison:
        if self._comparison:
            return self._comparison
        runs = digest_runs(self.runs)
        if mismatch := self._describe_metric_mismatch():
            return Comparison(runs, mismatch, [mismatch])
        outline = self.variants[self._ranked_labels()[0]].outline
        tests = self._compare_winners_pairwise() if len(outline.seeds) > 1 else None
        notes = list(describe_verdicts([(tests, "")])) if tests else []
        table = self.bare_winners_table()
        best = [table.rows[i][0] for i, _ in sorted(table.bold)]
        if not best:
            return Comparison(runs, self.why_no_best(), notes)
        has_experiments = all(isinstance(each.definition, SweepDefinition) for each in self.variants.values())
        if has_experiments and tests and best[0] in tests.best():
            return Comparison(runs, summarise_verdict(tests), notes)
        measure = ranking_criterion.describe_ranking_metric(outline.block.metric, outline.block.at)
        verdict = f"Best by {measure}: {quote_first_names(best)}. The differences have not been tested."
        return Comparison(runs, verdict, notes)

    def cautions(self) -> list[str]:
        """Return sentences on methods that tuning switched off, failed and open trials, and winners at an edge."""
        sweeps = self.variants.items()
        affected = {
            "Some trials of {} failed, and might have been better.": [k for k, each in sweeps if each.failed],
            "Incomplete: the search has not ended for {}.": [
                k for k, each in sweeps if len(each.runs) < each.total
            ],
            f"A chosen value of {{}} is at the edge of those tried ({EDGE}); a better one may lie beyond.": list(
                filter(self.edges, self._variants_with_runs())
            ),
        }
        others = [
            text.format(format_cell_labels(labels, self._grid)) for text, labels in affected.items() if labels
        ]
        return [*self.describe_switched_off(), *others]

    def describe_switched_off(self) -> list[str]:
        """Return a sentence for each way in which winners switch a part of their method off."""
        labels_by_text: dict[str, list[str]] = {}
        for label, each in self._variants_with_runs().items():
            if text := each.describe_switched_off():
                labels_by_text.setdefault(text, []).append(label)
        return [
            f"{format_cell_labels(labels, self._grid)}: {text}" for text, labels in labels_by_text.items()
        ]

    def chart_searches(self) -> list[ChartGroup]:
        """Return each variant's trials against its fields, for a report."""
        from ..results.sweep_report import SweepReport

        return [
            replace(SweepReport(each.runs, each.outline).charts(), kind="search", title=label)
            for label, each in self._variants_with_spaces().items()
        ]

    def _compare_winners_pairwise(self) -> PairwiseTests:
        begun = self._variants_with_runs()
        outline = next(iter(begun.values())).outline
        metric = outline.block.metric
        curves: dict[str, list[pd.DataFrame]] = {}
        for label, each in begun.items():
            for run in self.winner_runs(label):
                if run.status != "failed" and run.rows:
                    curves.setdefault(label, []).append(_curve_up_to_scored_round(run, each.outline, metric))
        trials = {label: VariantTrials(each) for label, each in begun.items()}
        headrooms = {label: each.headroom() for label, each in trials.items()}
        target = run_scoring.parse_metric_target(outline.block.at)
        samples = read_samples(curves, metric, target, last=1, headrooms=headrooms)
        return PairwiseTests(
            metric,
            samples,
            outline.mode,
            Grid.without_conditions(samples),
            includes=lambda general, special: trials[general].includes(trials[special]),
            listed=[label for label, each in trials.items() if each.is_listed],
        )

    def missing(self) -> str:
        """Return a sentence that names the variants of which runs have no result; "" if there are none."""
        labels = [label for label, each in self.variants.items() if each.missing()]
        return (
            f"Incomplete: some runs of {', '.join(labels)} have no result, and may be better."
            if labels
            else ""
        )

    def choice(self) -> str:
        """Return ``Sweep.choice`` of the best variant."""
        return self.variants[self._ranked_labels()[0]].choice()

    def figure(self) -> Figure:
        """Draw each variant's best result so far against the number of trials."""
        from .best_by_trials_figure import draw_best_by_trial_count

        return draw_best_by_trial_count(self.name, self.list_best_so_far(), self._grid)

    def list_best_so_far(self) -> BestSoFar:
        """Return the numbers of ``figure``."""
        sweeps = self._variants_with_runs()
        outline = next(iter(sweeps.values())).outline
        curves = {label: _best_so_far(each) for label, each in sweeps.items()}
        open_ended = tuple(label for label, each in sweeps.items() if each.outline.block.is_open_ended)
        return BestSoFar(outline.block.metric, outline.mode, curves, open_ended)

    def best(self, variant: str | None = None) -> Simulation:
        """Return the best experiment of a variant, or of all; see ``Sweep.best``."""
        if variant is not None and variant not in self.variants:
            raise ConfigError(f"The sweep has no variant {variant!r}. Known: {', '.join(self.variants)}.")
        return self.variants[variant or self._ranked_labels()[0]].best()

    def best_yaml(self) -> str:
        """Return the best experiment of all as a file for ``raysim run``."""
        label = self._ranked_labels()[0]
        first, _, rest = self.variants[label].best_yaml().partition("\n")
        return f"{first}, in the variant {' '.join(label.split())}\n{rest}"

    def why_no_best(self) -> str:
        """Explain why no configuration is the best, and what to try."""
        return self.variants[self._ranked_labels()[0]].why_no_best()


def _best_so_far(found: Sweep) -> tuple[float, ...]:
    """Return the best mean among the first 1, 2, ... configurations, on the seeds that all have; NaN before any.

    A second search and probes are left out, since other seeds may be easier.
    """
    definition = found.definition
    block = definition.block
    means = [
        np.mean([run.value(block.metric, definition.mode, block.at) for run in runs[: block.seeds]])
        if all(run.status != "stopped" for run in runs)
        else math.nan
        for runs in group_by_trial(run for run in found.runs if not run.stage).values()
    ]
    return tuple(
        (np.fmax if definition.mode == "max" else np.fmin).accumulate(np.array(means, np.float64)).tolist()
    )


def _curve_up_to_scored_round(run: Run, outline: SweepOutline, column: str) -> pd.DataFrame:
    """Return a run's metrics as a study reads them, with the value by which its sweep ranks it last in a column."""
    block = outline.block
    deciding = run.deciding_rows(block.metric, outline.mode, block.at)
    last = (deciding or run.rows)[-1]
    rows = [row for row in run.rows if row["round"] < last["round"]]
    table = pd.DataFrame(
        [*rows, {**last, column: run_scoring.finite_column_mean(deciding, block.metric)}], dtype=float
    )
    table.attrs["seed"] = run.seed
    return table


def unique_path_suffixes(paths: list[str]) -> dict[str, str]:
    """Return unambiguous endings of paths. The clients' learning rate is "lr" beside any other."""
    own = [path for path in paths if path.startswith("local.optimizer.lr")]
    of_layers = {path: path.removeprefix("local.") for path in paths if path.startswith("local.layers.")}
    of_lists = {path: ".".join(path.split(".")[-2:]) for path, name in names(paths).items() if name.isdigit()}
    return names(paths) | of_lists | of_layers | dict.fromkeys(own[:1] if len(own) == 1 else (), "lr")
