"""The results of a study, and the record of them that its folder keeps."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import pandas as pd

from raysim._coordinator.privacy.unprotected_settings import epsilon_columns, public_columns
from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import field_type_and_value, format_field_value
from raysim._experiment.storage.provenance import version
from raysim._jobs.study.ablations import Derived
from raysim._jobs.study.added_metrics import ADDED
from raysim._jobs.study.caveats import list_study_caveats
from raysim._jobs.study.comparable_metrics import Meaning, number_meanings
from raysim._jobs.study.condition_conflicts import first_overwrite_per_field
from raysim._jobs.study.difference_estimates import LEVEL, NO_HEADROOM
from raysim._jobs.study.protocol_text import describe_cohort, describe_training
from raysim._jobs.study.settings_in_prose import format_changes, settings_as_text
from raysim._jobs.study.study_record import CellRecord, DerivedRecord, StudyRecord, Value
from raysim._jobs.study.study_tables import StudyTables
from raysim._report import column_formatting
from raysim._report.run_scoring import averaging_window_size
from raysim._report.run_tables import all_metric_tables

from ..variants.tuning_report import TuningReport
from ..variants.variant_headroom import VariantTrials
from .plan import StudyCell, StudyPlan


@dataclass(frozen=True)
class StudyResults:
    """A plan with the runs that it has so far.

    Args:
        plan: with the chosen values and the lengths of these runs.
        runs: the metrics of the variants by label, with a table for each seed.
        derived_runs: those of ablations and sensitivity.
        remarks: sentences on what the runs depend on.
        meanings: tell which runs can be compared by a column. They are kept since finding them may read data.
        trials: what the tuning of each variant knew when these runs were made.
        tuning: what the study shows of those trials.
        left_out: the folders of runs without metrics, by their state.
        level: the chance of a false winner that this look may take.
        earlier: the results of the look before.
        renewed: the labels that have taken part in this look.
        outlook: a sentence on the next look, if the answer is still open.
        goes_on: the study takes that look.
    """

    plan: StudyPlan
    runs: dict[str, list[pd.DataFrame]] = field(default_factory=dict)
    derived_runs: dict[str, list[pd.DataFrame]] = field(default_factory=dict)
    remarks: tuple[str, ...] = ()
    meanings: Mapping[str, Meaning] = field(default_factory=dict)
    trials: Mapping[str, VariantTrials] = field(default_factory=dict)
    tuning: TuningReport | None = None
    left_out: Mapping[str, Sequence[str]] = field(default_factory=dict)
    level: float = LEVEL
    earlier: StudyResults | None = None
    renewed: tuple[str, ...] = ()
    outlook: str = ""
    goes_on: bool = False

    def require_runs(self) -> dict[str, list[pd.DataFrame]]:
        """Return the runs of the variants, or refuse a study that has none."""
        if not self.runs:
            raise ConfigError("This study has not run yet. Call its run() first.")
        return self.runs


def collect_results(plan: StudyPlan, every_run: dict[str, list[pd.DataFrame]]) -> StudyResults:
    """Return the results of a plan, given the metrics of its cells by label."""
    every_run = {label: tables for label, tables in every_run.items() if tables}
    runs = {label: tables for label, tables in every_run.items() if plan.cells[label].origin is None}
    variants = {label: plan.cells[label].compared for label in runs}
    tuning = plan.tuning if runs else None
    is_cut = tuning is not None and tuning.at == "best"
    overwritten = [each.describe() for each in first_overwrite_per_field(plan.settings.overwrites)]
    caveats = list(list_study_caveats(runs, variants, plan.settings.target, is_cut))
    added = {name for table in all_metric_tables(every_run) for name in table.attrs.get(ADDED, ())}
    if names := [
        column_formatting.label(name) for name in _list_metrics(plan) if any(name in each for each in added)
    ]:
        caveats.append(
            f"Some runs began without {' and '.join(names)}, so only their final models give it. To train them again "
            "for its curves, name it in study.plot."
        )
    trials = {label: tuning.trials(label) for label in plan.variants()} if tuning else {}
    return StudyResults(
        plan=plan,
        runs=runs,
        derived_runs={label: tables for label, tables in every_run.items() if label not in runs},
        remarks=(*overwritten, *caveats),
        meanings=_number_meanings(plan),
        trials=trials,
        tuning=tuning and tuning.report_up_to(trials),
    )


def build_tables(results: StudyResults, with_tuning: bool = True) -> StudyTables:
    """Return the source of all tables, figures and files. Without those of the tuning, that takes less time."""
    earlier = results.earlier and build_tables(results.earlier, with_tuning=False)
    record = build_record(replace(results, earlier=None), with_tuning)
    tables = StudyTables.of(record, results.require_runs() | results.derived_runs, earlier)
    return replace(tables, left_out=results.left_out)


def build_record(results: StudyResults, with_tuning: bool = True) -> StudyRecord:
    """Return what a study's folder keeps of its results, so that it gives the same tables."""
    plan = results.plan
    settings = plan.settings
    layout = settings.layout
    every_run = results.runs | results.derived_runs
    evaluation = next(iter(plan.cells.values())).compared.written.evaluation
    measured = [name for table in all_metric_tables(every_run) for name in map(str, table)]
    named = [*settings.columns, *(panel.metric for panel in settings.panels if panel.metric)]
    columns = list(dict.fromkeys([*measured, *sorted(evaluation.measured), *named]))
    record = StudyRecord(
        name=settings.name,
        variants=layout.variants,
        baseline=settings.baseline,
        conditions=layout.conditions,
        axes=dict(layout.axes),
        derived=tuple(map(_record_derived, settings.derived)),
        seeds=plan.seeds,
        panels=tuple(settings.panels),
        columns=tuple(settings.columns),
        transpose=settings.transpose,
        target=settings.target,
        budget=settings.budget,
        last=averaging_window_size(plan.at) or 1,
        is_cut=plan.at == "best",
        best_by=plan.best_round_metric(),
        metrics=tuple(metric.column for metric in evaluation.metrics),
        directions={name: mode for name in columns if (mode := evaluation.direction(name))},
        has_tuned_epsilon=plan.tuning is not None or _clients_data_choose_the_round(plan),
        is_tuned=plan.tuning is not None,
        tuned_by=plan.tuning.metric if plan.tuning else None,
        tuning=results.tuning.record if with_tuning and results.tuning else None,
        remarks=results.remarks,
        look=0 if plan.tuning and not results.runs else plan.look,
        level=results.level,
        earlier=results.earlier and build_record(results.earlier, with_tuning=False),
        renewed=results.renewed,
        outlook=results.outlook,
        release=version("raysim"),
    )
    meanings = results.meanings if results.meanings.keys() >= plan.cells.keys() else _number_meanings(plan)
    cells = {}
    for name, cell in plan.cells.items():
        cells[name] = _record_cell(results, cell, meanings[name], every_run.get(name, []))
    for condition in layout.conditions:
        rivals = [name for v in layout.variants if (name := layout.label(v, condition)) in results.trials]
        for name in filter(cells.__contains__, rivals):
            trials = results.trials[name]
            headrooms = {each: trials.headroom(each, record.tested_direction(each)) for each in columns}
            cells[name] = replace(
                cells[name],
                headrooms={each: headroom for each, headroom in headrooms.items() if headroom != NO_HEADROOM},
                is_listed=trials.is_listed,
                special_cases=tuple(r for r in rivals if r != name and trials.includes(results.trials[r])),
            )
    return replace(record, cells=cells)


def _record_cell(
    results: StudyResults, cell: StudyCell, meaning: Meaning, runs: list[pd.DataFrame]
) -> CellRecord:
    plan = results.plan
    experiment = cell.compared.written
    trials = results.trials.get(cell.label)
    values = {}
    for path in {each.field: None for each in plan.settings.derived if each.field}:
        with contextlib.suppress(ConfigError):  # it lacks the field
            values[path] = _as_value(field_type_and_value(experiment, path)[1])
    return CellRecord(
        folder=cell.slug,
        seeds=tuple(cell.folder_names(plan.seeds_of(cell.label))),
        meaning=meaning,
        rounds=experiment.rounds,
        has_stop_rules=bool(experiment.stop),
        ends_by_chance=any(not rule.budget or rule.budget[0] == "seconds" for rule in experiment.stop),
        cohort=describe_cohort(experiment),
        training=describe_training(experiment),
        settings=settings_as_text(experiment, trials.fields if trials else ()),
        values=values,
        added={int(table.attrs["seed"]): table.attrs[ADDED] for table in runs if ADDED in table.attrs},
    )


def _record_derived(derived: Derived) -> DerivedRecord:
    value = _as_value(derived.changes[derived.field]) if derived.field else ""
    return DerivedRecord(derived.name, derived.of, format_changes(derived.changes), derived.field, value)


def _as_value(value: Any) -> Value:
    return value if type(value) in (int, float) else format_field_value(value)


def _list_metrics(plan: StudyPlan) -> list[str]:
    experiments = (cell.compared.written for cell in plan.cells.values())
    return list(dict.fromkeys(metric.column for each in experiments for metric in each.evaluation.metrics))


def _number_meanings(plan: StudyPlan) -> dict[str, Meaning]:
    return number_meanings({label: cell.compared.written for label, cell in plan.cells.items()})


def _clients_data_choose_the_round(plan: StudyPlan) -> bool:
    """Return whether private runs count up to a round that the clients' examples choose."""
    read = {*(plan.settings.target or ()), *(plan.best_round_metric() or ())[:1]}
    experiments = (cell.compared.written for cell in plan.cells.values())
    return any(epsilon_columns(each) and read - public_columns(each) for each in experiments)
