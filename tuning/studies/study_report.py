"""Builds the report of a study from its tables."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raysim._jobs.study.study_charts import chart_curves
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.variants import Panel
from raysim._jobs.study.verdict import format_cell_labels, summarise_verdict
from raysim._report.chart_data import ChartGroup
from raysim._report.formatted_table import WrittenTable
from raysim._report.job_report_data import JobReport
from raysim._report.run_tables import has_diverged, require_column
from raysim._report.time_against_bandwidth import BANDWIDTH

from .results import StudyResults, build_tables

MAX_COLUMNS = 8
"""More conditions than these become the rows of the tables, of which a view can leave some out."""


def build_report(results: StudyResults, panels: tuple[Panel, ...] | None = None) -> JobReport:
    """Return the report of a study that has runs; ``panels`` replace the study's."""
    study = _tables_of_report(results, panels)
    layout = study.layout
    _, *tables = study.final_values(main_first=True)
    tables += study.times_to_target()
    if study.seeds > 1 and len(layout.variants) > 1:
        tables.append(study.differences())
    figures = list(_chart_study(study))
    if tuning := results.plan.tuning:
        tables.append(tuning.report.tuned_values_table())
        figures += tuning.sweep.chart_searches()
    return JobReport(
        kind="study",
        name=study.name,
        verdict=describe_answer(study),
        table=_main_table(results, study),
        cautions=tuple(_list_cautions(results, study)),
        details=(*tables, *study.derived_tables()),
        figures=tuple(figures),
    )


def describe_answer(study: StudyTables) -> str:
    """Return the verdict, in one sentence."""
    return summarise_verdict(study.tests(study.verdict_column()))


def answer_table(results: StudyResults) -> WrittenTable:
    """Return the main table of the report, with its cautions and the verdict as notes."""
    study = _tables_of_report(results, None)
    table = _main_table(results, study)
    return replace(table, notes=(*table.notes, *_list_cautions(results, study), describe_answer(study)))


def _tables_of_report(results: StudyResults, panels: tuple[Panel, ...] | None) -> StudyTables:
    study = replace(build_tables(results, panels), further=list, remarks=())
    layout = study.layout
    is_wide = layout.axes and len(layout.conditions) > max(MAX_COLUMNS, len(layout.variants))
    return replace(study, transpose=True) if is_wide else study


def _main_table(results: StudyResults, study: StudyTables) -> WrittenTable:
    """Return the final values. If each row is a tuned variant, its chosen values take the place of the wall time."""
    table = study.final_values(main_first=True)[0]
    tuning = results.plan.tuning
    if tuning is None or study.grid or study.transpose:
        return table
    kept = len(table.columns) - (study.shown_columns()[-1] == "seconds" and "seconds" not in study.columns)
    rows = tuple((*row[:kept], tuning.sweep.values_text(row[0]) or "–") for row in table.rows)
    runs = tuple(cell for cell in table.runs if cell[1] < kept)
    return replace(table, columns=(*table.columns[:kept], "chosen values"), rows=rows, runs=runs)


def _list_cautions(results: StudyResults, study: StudyTables) -> Iterator[str]:
    yield from filter(None, [results.outlook])
    yield from _describe_lost_runs(results, study)
    yield from results.plan.tuning.report.cautions() if results.plan.tuning else ()
    yield from results.remarks
    yield from study.describe_other_winners()


def _describe_lost_runs(results: StudyResults, study: StudyTables) -> Iterator[str]:
    runs = study.every_run
    seeds = {name: results.plan.seeds_of(name) for name in results.plan.cells}
    if lacking := [name for name, count in seeds.items() if len(runs.get(name, ())) < count]:
        yield (
            f"Incomplete: {sum(map(len, runs.values())):,} of {sum(seeds.values()):,} runs have ended. "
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
