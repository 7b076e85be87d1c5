"""Builds the report of a study from its tables."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raysim._jobs.study.results import StudyResults, build_tables
from raysim._jobs.study.study_charts import chart_curves
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import Panel
from raysim._jobs.study.verdict import format_cell_labels, summarise_verdict
from raysim._report.chart_data import ChartGroup
from raysim._report.job_report_data import JobReport
from raysim._report.run_tables import has_diverged, require_column
from raysim._report.time_against_bandwidth import BANDWIDTH

MAX_COLUMNS = 8
"""More conditions than these become the rows of the tables, of which a view can leave some out."""


def build_report(results: StudyResults, panels: tuple[Panel, ...] | None = None) -> JobReport:
    """Return the report of a study that has runs; ``panels`` replace the study's."""
    study = replace(build_tables(results, panels), further=list, remarks=())
    layout = study.layout
    if layout.axes and len(layout.conditions) > max(MAX_COLUMNS, len(layout.variants)):
        study = replace(study, transpose=True)
    main, *tables = study.final_values(main_first=True)
    tables += study.times_to_target()
    details = study.derived_tables()
    if study.seeds > 1 and len(layout.variants) > 1:
        details.insert(0, study.differences())
    cautions = list(_describe_lost_runs(results, study))
    figures = list(_chart_study(study))
    if tuning := results.plan.tuning:
        tables.append(tuning.report.tuned_values_table())
        cautions += tuning.report.cautions()
        figures += tuning.sweep.chart_searches()
    column = study.verdict_column()
    return JobReport(
        kind="study",
        name=study.name,
        verdict=summarise_verdict(study.tests(column)),
        table=main,
        cautions=(*cautions, *results.remarks, *study.describe_other_winners()),
        tables=tuple(tables),
        details=tuple(details),
        figures=tuple(figures),
    )


def _describe_lost_runs(results: StudyResults, study: StudyTables) -> Iterator[str]:
    runs = study.every_run
    cells = results.plan.cells
    if lacking := [name for name in cells if len(runs.get(name, ())) < study.seeds]:
        yield (
            f"Incomplete: {sum(map(len, runs.values())):,} of {len(cells) * study.seeds:,} runs have ended. "
            f"Seeds are missing for {format_cell_labels(lacking, study.layout)}."
        )
    if diverged := [name for name, tables in study.curves.items() if any(map(has_diverged, tables))]:
        yield f"Runs of {format_cell_labels(diverged, study.layout)} diverged, and count as poor results."
    if study.target:
        samples = study.tests("round").samples
        if missed := [name for name, each in samples.items() if each.failed and name not in diverged]:
            yield f"Runs of {format_cell_labels(missed, study.layout)} missed the target, and count as poor results."


def _chart_study(study: StudyTables) -> Iterator[ChartGroup]:
    pairs = list(dict.fromkeys(study.curve_axis_pairs()))
    for pair in pairs:
        for column in pair if BANDWIDTH not in pair else ():
            require_column(study.curves, column)
        yield chart_curves(study.curves, study.layout, pair, study.order, study.target)
    for name, part in (("ablations", study.ablations), ("sensitivity", study.sensitivity)):
        if part:
            group = chart_curves(part.curves, part.layout, pairs[0], study.order, study.target)
            yield replace(group, title=f"{name}: {group.title}")
