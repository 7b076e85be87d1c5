"""Builds the report of a study from its tables."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from raysim._jobs.study.study_charts import chart_curves
from raysim._jobs.study.study_tables import StudyTables
from raysim._jobs.study.verdict import (
    UNTESTED,
    describe_best_means,
    format_cell_labels,
    quote_first_names,
    summarise_verdict,
)
from raysim._report.chart_data import ChartGroup
from raysim._report.column_formatting import format_count
from raysim._report.formatted_table import WrittenTable
from raysim._report.job_report_data import JobReport
from raysim._report.run_tables import has_diverged, require_column
from raysim._report.time_against_bandwidth import BANDWIDTH

MAX_COLUMNS = 8
"""More conditions than these become the rows of the tables, of which a view can leave some out."""


def build_report(whole: StudyTables) -> JobReport:
    """Return the report of a study."""
    if not whole.curves:
        cautions = (*_describe_missing_runs(whole), *filter(None, [whole.outlook]))
        return JobReport("study", whole.name, "No compared run has ended yet.", cautions=cautions)
    study = _tables_of_report(whole)
    _, *tables = study.final_values(main_first=True)
    tables += study.times_to_target()
    if study.has_differences:
        tables.append(study.differences())
    figures = list(_chart_study(study))
    if whole.tuning:
        tables.append(whole.tuning.table)
        figures += whole.tuning.charts
    return JobReport(
        kind="study",
        name=study.name,
        verdict=describe_answer(study),
        table=_main_table(whole, study),
        cautions=tuple(_list_cautions(whole, study)),
        details=(*tables, *study.derived_tables()),
        figures=tuple(figures),
    )


def describe_answer(study: StudyTables) -> str:
    """Return the verdict, in one sentence."""
    tests = study.tests(study.verdict_column())
    return summarise_verdict(tests) if study.look else f"{describe_best_means(tests)} {UNTESTED}"


def answer_table(whole: StudyTables) -> WrittenTable:
    """Return the main table of the report, with its cautions and the verdict as notes."""
    study = _tables_of_report(whole)
    table = _main_table(whole, study)
    return replace(table, notes=(*table.notes, *_list_cautions(whole, study), describe_answer(study)))


def _tables_of_report(whole: StudyTables) -> StudyTables:
    """Return the tables without what a report has in other places."""
    is_wide = bool(whole.axes) and len(whole.conditions) > max(MAX_COLUMNS, len(whole.variants))
    return replace(whole, tuning=None, remarks=(), transpose=whole.transpose or is_wide)


def _main_table(whole: StudyTables, study: StudyTables) -> WrittenTable:
    """Return the final values. If each row is a tuned variant, its chosen values take the place of the wall time."""
    table = study.final_values(main_first=True)[0]
    if whole.tuning is None or study.grid or study.transpose:
        return table
    kept = len(table.columns) - (study.shown_columns()[-1] == "seconds" and "seconds" not in study.columns)
    rows = tuple((*row[:kept], whole.tuning.values.get(row[0]) or "–") for row in table.rows)
    runs = tuple(cell for cell in table.runs if cell[1] < kept)
    return replace(table, columns=(*table.columns[:kept], "chosen values"), rows=rows, runs=runs)


def _list_cautions(whole: StudyTables, study: StudyTables) -> Iterator[str]:
    yield from filter(None, [whole.outlook])
    yield from _describe_missing_runs(study)
    yield from _describe_poor_runs(study)
    yield from whole.tuning.cautions if whole.tuning else ()
    yield from whole.remarks
    yield from study.describe_other_winners()


def _describe_missing_runs(study: StudyTables) -> Iterator[str]:
    runs = study.every_run
    seeds = {name: len(cell.seeds) if study.look else study.seeds for name, cell in study.cells.items()}
    if lacking := [name for name, count in seeds.items() if len(runs.get(name, ())) < count]:
        yield (
            f"Incomplete: {sum(map(len, runs.values())):,} of {sum(seeds.values()):,} runs have ended. "
            f"Seeds are missing for {format_cell_labels(lacking, study.layout)}."
        )
    for state in ("failed", "damaged"):
        if names := study.left_out.get(state):
            yield f"Left out: {format_count(len(names), f'{state} run')} ({quote_first_names(names)})."


def _describe_poor_runs(study: StudyTables) -> Iterator[str]:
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
