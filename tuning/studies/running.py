"""Runs the plan of a study, or reads its results from its folder."""

from __future__ import annotations

import functools
import itertools
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pandas as pd

from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._coordinator.listeners.logger_listener import Loggers, open_loggers
from raysim._coordinator.replay.judging import StaleRuns
from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ResultWarning
from raysim._experiment.migrations import jobs
from raysim._experiment.storage.file_io import list_folder
from raysim._jobs.event_reporting import notify, report, report_start
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.runner import Runner
from raysim._jobs.stored_runs import record_code_now
from raysim._jobs.study import curves_and_heat_maps, keep_test_set_unused, run_folders
from raysim._jobs.study.check_requested_columns import require_measured
from raysim._jobs.study.code_archive import UserCodeArchive
from raysim._jobs.study.execute_compared_runs import COMPARED, StudyRuns
from raysim._jobs.study.study_figures import draw_panels
from raysim._jobs.study.study_record import read_record, write_record
from raysim._report.headline_metric import misleading_metric_warning, personalised_column_if_needed
from raysim._report.job_events import PhaseChanged, Planned

from . import set_variant_aside
from .looks import limit_first_look, take_looks
from .plan import SEEDS, PlannedRun, StudyCell, StudyPlan
from .planning import complete_cells, with_folder
from .remove_study import remove_study
from .results import StudyResults, build_record, build_tables, collect_results
from .study_report import describe_answer

if TYPE_CHECKING:
    from raysim._report.notebook_figure import Figure


def run_plan(plan: StudyPlan, root: Path | str | None, fresh: bool = False) -> StudyResults:
    """Tune and run what a plan's folder still lacks; see ``Study.run``."""
    name = plan.settings.name
    _report_notices(plan)
    _warn_of_global_model(plan)
    record_code_now(cell.experiment for cell in plan.cells.values() if root)
    _check_folder_and_columns(plan, root, fresh)
    if fresh and root is not None:
        remove_study(plan, root)
        plan = with_folder(plan, root)  # later looks must find the runs of earlier ones
    configuration = {"study.variants": ", ".join(plan.variants()), "study.seeds": plan.seeds}
    with (
        treat_batch_signals_as_ctrl_c(),
        open_loggers(name, configuration, root, fresh=fresh) as loggers,
    ):
        results = None
        try:
            for results in _StudyJob(plan, root, loggers).run(fresh):
                _keep_look(results, root)
                if results.outlook:
                    notify(_describe_so_far(results))
        except KeyboardInterrupt as stop:
            message = f"{stop} The study was stopped.".lstrip()
            if root:
                message += " Its finished runs are kept; run the study again to continue."
            if results:
                message += f" {_describe_so_far(results)}"
            raise KeyboardInterrupt(message) from None
        except StaleRuns as error:
            raise set_variant_aside.add_redo_hint(
                error, plan.variant_names().get(error.label), root
            ) from None
        assert results is not None
        _forget_later_looks(results)
        loggers.draw(name, functools.partial(_draw_figure, results))
    return results


def _describe_so_far(results: StudyResults) -> str:
    return f"So far, {describe_answer(build_tables(results, with_tuning=False))} {results.outlook}"


def _draw_figure(results: StudyResults) -> Figure:
    tables = build_tables(results, with_tuning=False)
    return draw_panels(tables, tables.pairs(), {})


def _keep_look(results: StudyResults, root: Path | str | None) -> None:
    """Record the answer of a look in the folder, unless the study only passes it again on its way to a later one."""
    if root is None:
        return
    stored = read_record(root) if results.goes_on else None
    if not (stored and stored.look > results.plan.look):
        write_record(build_record(results), root)


def _forget_later_looks(results: StudyResults) -> None:
    """Let the tuning show what the answer rests on. Its folder may hold more, as after an interruption."""
    if tuning := results.plan.tuning:
        tuning.rewind(results.trials)


def read_results(plan: StudyPlan) -> StudyResults:
    """Read the runs that have ended in a plan's folder, up to its last whole look; see ``Study.read``."""
    assert plan.stored is not None, "runs are read from a folder"
    _report_notices(plan)
    limit_first_look(plan)
    known: dict[str, list[pd.DataFrame]] = {}
    try:
        if plan.tuning is not None:
            plan.tuning.read(run_folders.run_folder_in_study(plan.stored, run_folders.TUNING))
        *_, results = take_looks(plan, functools.partial(_read_look, known))
    except ConfigError as error:
        if not jobs.read_start(plan.stored).is_earlier:
            raise
        raise ConfigError(
            f"{error} The release that began it may have planned other runs, which rs.read_report shows."
        ) from None
    _forget_later_looks(results)
    return results


def _read_look(
    known: dict[str, list[pd.DataFrame]], plan: StudyPlan, labels: Sequence[str]
) -> StudyResults | None:
    """Add the runs of some labels to those that are known. A later look counts only if it is whole."""
    root = plan.stored
    assert root is not None
    if plan.look > 1:
        is_whole = all(len(known.get(cell.label, ())) >= SEEDS[0] for cell in plan.cells.values())
        if not (is_whole and all(map(plan.require_tuning().has_ended, labels))):
            return None
    cells = complete_cells(plan, labels)
    plan = replace(plan, cells={**plan.cells, **cells})
    _warn_of_global_model(plan)
    runs: dict[str, list[pd.DataFrame]] = {}
    left_out: dict[str, list[str]] = {}
    planned = [run for cell in cells.values() for run in cell.list_runs(plan.seeds)]
    for label, name, simulation in planned:
        place = run_folders.run_folder_in_study(root, name)
        state = run_folders.state(place)
        if state not in run_folders.ENDED:
            if plan.look > 1:
                return None
            notify(f"{label}, seed {simulation.seed}: left out: {state}")
            left_out.setdefault(state, []).append(name)
            continue
        table = run_folders.read_ended_run(simulation, place)
        table.attrs["seed"] = simulation.seed
        runs.setdefault(label, []).append(table)
        notify(
            f"{label}, seed {simulation.seed}: {curves_and_heat_maps.describe_run_ending(table, simulation)}"
        )
    if runs.keys().isdisjoint(plan.variants()):
        missing = len(planned) - sum(map(len, runs.values()))
        raise ConfigError(
            f"{missing} of the study's {len(planned)} runs in {root} have not ended, so there is nothing to "
            "compare yet."
        )
    known.update(runs)
    results = collect_results(plan, {label: known[label] for label in plan.cells if label in known})
    return replace(results, left_out=left_out)


def _report_notices(plan: StudyPlan) -> None:
    for line in plan.notices:
        notify(line)


def _warn_of_global_model(plan: StudyPlan) -> None:
    """Warn if the target or a default panel judges the global model, although clients use their own."""
    experiments = plan.variants().values()
    cautions = [
        misleading_metric_warning("study.target", column, experiments)
        for column in plan.settings.target or ()
    ]
    if any(panel.metric is None for panel in plan.settings.panels):
        cautions.append(
            misleading_metric_warning(
                "The study", personalised_column_if_needed("loss", experiments), experiments
            )
        )
    for text in filter(None, cautions):
        warnings.warn(text, ResultWarning, stacklevel=2)


def _check_folder_and_columns(plan: StudyPlan, root: Path | str | None, fresh: bool) -> None:
    """Refuse what would end the study after its runs."""
    places = [place for cell in plan.cells.values() for place in cell.places(root, plan.seeds)]
    has_work = fresh or not places or any(run_folders.state(each) not in run_folders.ENDED for each in places)
    if (
        root is not None and plan.takes_looks
    ):  # later looks have more seeds, and other values in SLUG.2 and so on
        slugs = {cell.slug for cell in plan.cells.values()}
        names = (re.fullmatch(r"((.*?)(?:\.\d+)?)-\d+", name) for name in list_folder(root))
        places = [
            run_folders.run_folder_in_study(root, name[0])
            for name in names
            if name and slugs & set(name.groups())
        ]
    if root is not None:
        run_folders.require_no_foreign_files(root, places)
    _require_columns(plan, has_work)


def _require_columns(plan: StudyPlan, has_work: bool) -> None:
    settings = plan.settings
    asked = {
        "study.plot": curves_and_heat_maps.drawn_columns(settings.panels, settings.target),
        "study.columns": settings.columns,
        "study.target": settings.target or (),
    }
    experiments = [cell.experiment for cell in plan.cells.values()]
    if plan.tuning is not None:
        experiments += plan.tuning.alternatives()
    require_measured(asked, experiments, may_run=has_work)


class _StudyJob:
    """Runs one search for each variant: its tuning, if it has one, and then the compared runs of its family."""

    def __init__(self, plan: StudyPlan, root: Path | str | None, loggers: Loggers) -> None:
        self._plan = plan
        self._root = root
        self._completed: dict[str, StudyCell] = {}
        colours = {name: number for number, name in enumerate(plan.variant_order())}
        self._runs = StudyRuns(
            name=plan.settings.name,
            labels={label: colours[cell.variant] for label, cell in plan.cells.items()},
            root=root,
            loggers=loggers,
            is_tuned=plan.tuning is not None,
            code=UserCodeArchive(cell.compared.written for cell in plan.cells.values() if root),
        )

    def run(self, fresh: bool) -> Iterator[StudyResults]:
        """Yield the results of each look."""
        plan = self._plan
        for label in plan.variants():
            runs = len(plan.family(label)) * plan.seeds
            report(Planned(label, runs, COMPARED, method=plan.cells[label].variant))
        least, most = map(sum, zip(*limit_first_look(plan).values(), strict=True))
        if plan.tuning is None:
            yield from take_looks(plan, self._compare_as_written)
            return
        if least < most:
            cap = "" if plan.settings.max_runs else " To cap them, write study.max_runs."
            notify(f"The study takes between {least:,} and {most:,} runs.{cap}")
        folder = self._root and run_folders.run_folder_in_study(self._root, run_folders.TUNING)
        with plan.tuning.hold_open(folder, fresh) as list_searches:
            self._record_start()
            yield from take_looks(plan, functools.partial(self._tune_and_compare, list_searches))

    def _compare_as_written(self, _: StudyPlan, labels: Sequence[str]) -> StudyResults:
        self._complete_cells(labels)
        for label in labels:
            self._runs.read_stored(label, self._list_runs(label))
        run_searches(map(self._build_search, labels), on_start=self._record_start)
        return self._results()

    def _tune_and_compare(
        self, list_searches: Callable[[], dict[str, Search]], plan: StudyPlan, labels: Sequence[str]
    ) -> StudyResults:
        self._plan = plan
        self._completed = {}
        tuning = plan.require_tuning()
        for label in plan.variants() if plan.takes_looks else ():  # so that the bar is not full after a look
            report(Planned(label, 0, "later looks", is_estimate=label in labels))
        searches = {label: each for label, each in list_searches().items() if label in labels}
        if tuning.varies_loss:  # the metric that the compared runs share then depends on all winners
            with keep_test_set_unused.suppress_trial_warnings():
                run_searches(
                    [
                        replace(self._build_search(label, each), run=each.run)
                        for label, each in searches.items()
                    ]
                )
            searches = {label: replace(each, width=None) for label, each in searches.items()}
        # The folders of variants that are tuned already show whether any hardware is needed.
        self._complete_cells(label for label in labels if tuning.varies_loss or not searches[label].work.runs)
        run_searches(itertools.starmap(self._build_search, searches.items()))
        return self._results()

    def _record_start(self) -> None:
        """Record the plan. The last answer of a tuned study stays until the next, if it is on the same labels."""
        if self._root:
            plan = replace(self._plan, cells={**self._plan.cells, **self._completed})
            record = build_record(collect_results(plan, self._runs.by_label()))
            stored = read_record(self._root) if plan.tuning else None
            if not (stored and stored.tuning and stored.list_labels() == record.list_labels()):
                write_record(record, self._root)
        report_start(self._root)

    def _results(self) -> StudyResults:
        plan = replace(self._plan, cells={**self._plan.cells, **self._completed})
        return collect_results(plan, self._runs.by_label())

    def _complete_cells(self, labels: Iterable[str]) -> None:
        due = [label for label in labels if label not in self._completed]
        for label, cell in complete_cells(self._plan, due).items():
            self._completed[label] = cell
            if not values_equal(cell.experiment, self._plan.cells[label].experiment):
                self._runs.forget(label)

    def _cell_and_derived_cells(self, label: str) -> list[StudyCell]:
        return [self._completed.get(cell.label, cell) for cell in self._plan.family(label)]

    def _build_search(self, label: str, trials: Search | None = None) -> Search:
        seeds = self._plan.seeds
        family = self._cell_and_derived_cells(label)
        first = family[0].experiment
        places = [place for cell in family for place in cell.places(self._root, seeds)]
        ended = sum(run_folders.state(place) in run_folders.ENDED for place in places)
        left = len(family) * seeds - ended
        if trials and trials.work.runs and self._plan.look > 1:  # other values may be chosen
            ended = 0
            left = len(family) * seeds
        if left:
            for logger in first.loggers:
                logger.require()
        work = JobWorkload(
            first.placement,
            stacks=[[first], *([cell.compared.written] for cell in family[1:])] * seeds,
            runs=left,
            began_on=run_folders.device_of_stored_runs(places),
            concurrent=self._plan.settings.concurrent,
            writes_to_url=isinstance(self._root, str),
        )
        run = functools.partial(self._run_variant, label, trials)
        if trials is None:
            return Search(work, run)
        report(Planned(label, left + ended, COMPARED, stored=ended))
        width = trials.width and replace(trials.width, block="study.tune")
        return Search(
            JobWorkload.merge_workloads([trials.work, work]), run, is_alone=trials.is_alone, width=width
        )

    def _run_variant(self, label: str, trials: Search | None, runner: Runner) -> None:
        tuning = self._plan.tuning
        if trials and tuning and not tuning.varies_loss:
            with keep_test_set_unused.suppress_trial_warnings():
                trials.run(runner)
            self._complete_cells([label])
        report(PhaseChanged(label, "comparing"))
        runs = self._list_runs(label)
        if self._plan.look > 1:
            runs = [run for run in runs if not self._runs.has_run(run[0], run[2].seed)]
            report(Planned(label, len(runs), COMPARED))
        self._runs.require_fit(runs)
        runner.each(lambda run: self._runs.make(runner, label, run), runs)

    def _list_runs(self, label: str) -> list[PlannedRun]:
        return [
            run for cell in self._cell_and_derived_cells(label) for run in cell.list_runs(self._plan.seeds)
        ]
