"""Runs the plan of a study, or reads its results from its folder."""

from __future__ import annotations

import functools
import itertools
import warnings
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pandas as pd

from raysim._coordinator.listeners.events import treat_batch_signals_as_ctrl_c
from raysim._coordinator.listeners.logger_listener import Loggers, open_loggers
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ResultWarning
from raysim._jobs.event_reporting import notify, report, report_start
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.run_searches import Search, run_searches
from raysim._jobs.runner import Runner
from raysim._jobs.study import curves_and_heat_maps, keep_test_set_unused, run_folders, set_variant_aside
from raysim._jobs.study.check_requested_columns import require_measured
from raysim._jobs.study.code_archive import UserCodeArchive
from raysim._jobs.study.execute_compared_runs import COMPARED, StudyRuns
from raysim._jobs.study.plan import PlannedRun, StudyCell, StudyPlan
from raysim._jobs.study.planning import complete_cells
from raysim._jobs.study.results import StudyResults, collect_results, draw_figure
from raysim._jobs.study.unfinished_study_metadata import write_outline
from raysim._jobs.study.variants import StaleRuns
from raysim._report.headline_metric import misleading_metric_warning, personalised_column_if_needed
from raysim._report.job_events import PhaseChanged, Planned


def run_plan(plan: StudyPlan, root: Path | str | None, fresh: bool = False) -> StudyResults:
    """Tune and run what a plan's folder still lacks; see ``Study.run``."""
    name = plan.settings.name
    _report_notices(plan)
    _warn_of_global_model(plan)
    _prepare_folder(plan, root, fresh)
    configuration = {"study.variants": ", ".join(plan.variants()), "study.seeds": plan.seeds}
    with (
        treat_batch_signals_as_ctrl_c(),
        open_loggers(name, configuration, root, fresh=fresh) as loggers,
    ):
        job = _StudyJob(plan, root, loggers)
        try:
            job.run(fresh)
        except KeyboardInterrupt as stop:
            message = f"{stop} The study was stopped.".lstrip()
            if root:
                message += " Its finished runs are kept; run the study again to continue."
            raise KeyboardInterrupt(message) from None
        except StaleRuns as error:
            raise set_variant_aside.add_redo_hint(
                error, plan.variant_names().get(error.label), root
            ) from None
        results = job.results()
        loggers.draw(name, functools.partial(draw_figure, results))
    return results


def read_results(plan: StudyPlan) -> StudyResults:
    """Read the runs that have ended in a plan's folder; see ``Study.read``."""
    root = plan.stored
    assert root is not None, "runs are read from a folder"
    _report_notices(plan)
    if plan.tuning is not None:
        plan.tuning.read(run_folders.run_folder_in_study(root, run_folders.TUNING))
    plan = replace(plan, cells={**plan.cells, **complete_cells(plan, list(plan.variants()))})
    _warn_of_global_model(plan)
    runs: dict[str, list[pd.DataFrame]] = {}
    planned = plan.list_runs()
    for label, name, simulation in planned:
        place = run_folders.run_folder_in_study(root, name)
        state = run_folders.state(place)
        if state not in run_folders.ENDED:
            notify(f"{label}, seed {simulation.seed}: left out: {state}")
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
    return collect_results(plan, runs)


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


def _prepare_folder(plan: StudyPlan, root: Path | str | None, fresh: bool) -> None:
    """Refuse what would end the study after its runs, and with ``fresh`` remove earlier ones."""
    places = [place for cell in plan.cells.values() for place in cell.places(root, plan.seeds)]
    if root is not None:
        run_folders.require_no_foreign_files(root, places)
    has_work = fresh or not places or any(run_folders.state(each) not in run_folders.ENDED for each in places)
    _require_columns(plan, has_work)
    if fresh:
        for place in filter(run_folders.has_run, places):
            run_folders.delete_run_files(place)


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

    def run(self, fresh: bool) -> None:
        labels = list(self._plan.variants())
        tuning = self._plan.tuning
        for label in labels:
            runs = len(self._cell_and_derived_cells(label)) * self._plan.seeds
            report(Planned(label, runs, COMPARED, method=self._plan.cells[label].variant))
        if tuning is None:
            self._complete_cells(labels)
            for label in labels:
                self._runs.read_stored(label, self._list_runs(label))
            run_searches(map(self._build_search, labels), on_start=self._write_outline_and_announce)
            return
        folder = self._root and run_folders.run_folder_in_study(self._root, run_folders.TUNING)
        with tuning.hold_open(folder, fresh) as searches:
            self._write_outline_and_announce()
            if tuning.varies_loss:  # the metric that the compared runs share then depends on all winners
                with keep_test_set_unused.suppress_trial_warnings():
                    trials = [
                        replace(self._build_search(label, each), run=each.run)
                        for label, each in searches.items()
                    ]
                    run_searches(trials)
                searches = {label: replace(each, width=None) for label, each in searches.items()}
            # The folders of variants that are tuned already show whether any hardware is needed.
            self._complete_cells(
                label for label in labels if tuning.varies_loss or not searches[label].work.runs
            )
            run_searches(itertools.starmap(self._build_search, searches.items()))

    def _write_outline_and_announce(self) -> None:
        if self._root:
            write_outline(self._plan.outline(), self._root)
        report_start(self._root)

    def results(self) -> StudyResults:
        return collect_results(self._completed_plan(), self._runs.by_label())

    def _completed_plan(self) -> StudyPlan:
        return replace(self._plan, cells={**self._plan.cells, **self._completed})

    def _complete_cells(self, labels: Iterable[str]) -> None:
        due = [label for label in labels if label not in self._completed]
        self._completed.update(complete_cells(self._plan, due))

    def _cell_and_derived_cells(self, label: str) -> list[StudyCell]:
        return [self._completed.get(cell.label, cell) for cell in self._plan.family(label)]

    def _build_search(self, label: str, trials: Search | None = None) -> Search:
        seeds = self._plan.seeds
        family = self._cell_and_derived_cells(label)
        first = family[0].experiment
        places = [place for cell in family for place in cell.places(self._root, seeds)]
        ended = sum(run_folders.state(place) in run_folders.ENDED for place in places)
        left = len(family) * seeds - ended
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
        runner.each(lambda run: self._runs.make(runner, label, run), self._list_runs(label))

    def _list_runs(self, label: str) -> list[PlannedRun]:
        return [
            run for cell in self._cell_and_derived_cells(label) for run in cell.list_runs(self._plan.seeds)
        ]
