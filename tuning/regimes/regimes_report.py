"""Builds the report of a search of regimes, from its findings or from the files of an earlier release."""

from __future__ import annotations

import contextlib
import io
import json
import re
from pathlib import Path

import numpy as np
import pandas as pd

from raysim._experiment.storage import file_io
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, scale_and_round_values
from raysim._report.column_formatting import format_count, format_with_unit, label as column_label
from raysim._report.formatted_table import WrittenTable
from raysim._report.headline_metric import headline_columns
from raysim._report.job_report_data import JobReport
from raysim._report.tuned_epsilon import with_tuned_headings

from ..storage.run_cache import read_tried_metrics
from . import advice
from .figure import chart_regimes
from .result import RegimesResult


def build_report(regimes: RegimesResult) -> JobReport:
    """Return the report of a search that has findings."""
    labels_by_line: dict[advice.Line, list[str]] = {}
    for label, found in regimes.findings.items():
        for line in advice.finding_report_lines(regimes, found):
            labels_by_line.setdefault(line, []).append(label)
    texts: dict[str, list[str]] = {"finding": [], "caution": [], "advice": []}
    for (role, text), labels in labels_by_line.items():
        is_shared = len(labels) == len(regimes.findings)
        texts[role].append(text if is_shared else f"{', '.join(labels)}: {text}")
    # A caution keeps only the last line of a traceback.
    tracebacks = [text for text in texts["caution"] if "\n" in text]
    return JobReport(
        kind="regimes",
        name=regimes.name,
        verdict="\n".join(texts["advice"]),
        table=advice.table_with_units(regimes),
        cautions=tuple(re.sub(r"(?s)\n(.*\n)?", " ", text) for text in texts["caution"]),
        notes=(*texts["finding"], *tracebacks),
        figures=chart_regimes(regimes),
    )


def report_from_stored_files(place: Path | str) -> JobReport:
    """Return what a folder without a current report shows. Fitting its runs again would need the experiment."""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        facts = json.loads(file_io.text(place, "regimes.json") or "")
        numbers = pd.read_csv(io.StringIO(file_io.text(place, "regimes.csv") or ""))
        columns, *rows = (tuple(map(str, row)) for row in facts["table"])
        paragraphs = [text.splitlines() for text in str(facts["text"]).split("\n\n")]
        verdicts = [lines[-1] if len(paragraphs) == 1 else f"{lines[0]} {lines[-1]}" for lines in paragraphs]
        return JobReport(
            kind="regimes",
            name=str(facts["name"]),
            verdict="\n".join(verdicts),
            table=with_tuned_headings(WrittenTable(str(facts["title"]), columns, tuple(rows))),
            cautions=(
                "This is the result of the last search that ended in this folder, without any later runs. For a "
                "current report with fitted curves, run `raysim regimes` to its end again.",
            ),
            notes=tuple("\n".join(lines[:-1]) for lines in paragraphs),
            figures=(_chart_table(str(facts["name"]), numbers),),
        )
    tables = read_tried_metrics(place)
    count = format_count(len(tables), "run")
    verdict = f"The search has stored {count}, but no result. Regimes are fitted when it ends."
    return JobReport("regimes", Path(place).absolute().name, verdict, table=_tabulate_runs(tables))


def _tabulate_runs(tables: dict[str, pd.DataFrame]) -> WrittenTable | None:
    """Return the last evaluation of each of these runs; None if there are none."""
    if not tables:
        return None
    columns = headline_columns(tables.values())
    rows = tuple(
        (name, f"{last['round']:,.0f}", *(format_with_unit(each, last.get(each, np.nan)) for each in columns))
        for name, last in ((name, table.iloc[-1]) for name, table in tables.items())
    )
    return WrittenTable("The runs in the folder tried", ("run", "round", *map(column_label, columns)), rows)


def _chart_table(name: str, numbers: pd.DataFrame) -> ChartGroup:
    along = str(numbers.columns[1])
    charts = []
    for column, title in (("iterations", "iterations"), ("rounds", "rounds"), ("lr", "best learning rate")):
        series = [
            Series(
                str(label),
                scale_and_round_values(part[along]),
                scale_and_round_values(part[column]),
                colour=i,
            )
            for i, (label, part) in enumerate(numbers.groupby("variant", sort=False))
        ]
        if numbers[column].notna().any():
            charts.append(Chart("", Axis(along, is_log=True), Axis(title, is_log=True), tuple(series)))
    return ChartGroup("regimes", name, tuple(charts))
