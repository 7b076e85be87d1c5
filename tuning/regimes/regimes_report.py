"""Builds the report of a search of regimes, from its findings or from the files of an earlier release."""

from __future__ import annotations

import contextlib
import io
import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from raysim._experiment.storage import file_io
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, Style, scale_and_round_values
from raysim._report.column_formatting import format_count, format_with_unit, label as column_label
from raysim._report.field_labels import field_labels
from raysim._report.formatted_table import WrittenTable
from raysim._report.headline_metric import headline_columns
from raysim._report.job_report_data import JobReport
from raysim._report.tuned_epsilon import with_tuned_headings

from ..storage.run_cache import read_tried_metrics
from . import advice
from .hyperparameter_scaling_laws import is_searched_as_one_minus
from .result import Finding, RegimesResult
from .scaling_axis import axis_display_name
from .trial_measurements import TrialScorer

_POINTS = 50  # of a fitted curve
_PREDICTED = "predicted, with interval"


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
        figures=tuple(
            ChartGroup("regimes", label, (_chart_costs(regimes, found), *_chart_settings(regimes, found)))
            for label, found in regimes.findings.items()
            if found.best
        ),
    )


def _series_with_error_bars(
    label: str, sizes: Sequence[float], rows: Sequence[Sequence[float]], style: Style
) -> Series:
    """Return points with bars. Each row begins with the point, and its bar spans the whole row."""
    return Series(
        label,
        xs=scale_and_round_values(sizes),
        ys=scale_and_round_values(row[0] for row in rows),
        low=scale_and_round_values(map(min, rows)),
        high=scale_and_round_values(map(max, rows)),
        style=style,
        colour=int(style == "chosen"),
    )


def _chart_costs(regimes: RegimesResult, found: Finding) -> Chart:
    block = regimes.block
    sizes = sorted(found.best)
    costs = [regimes.cost(found, size) for size in sizes]
    series = [_series_with_error_bars("measured", sizes, [(each.mean(), *each) for each in costs], "points")]
    if found.fit is not None and found.fit.follows:
        grid = np.geomspace(block.values[0], block.values[-1], _POINTS)
        series.append(
            Series("fit", scale_and_round_values(grid), scale_and_round_values(found.fit.curve(grid)))
        )
    if block.predict and found.laws and found.laws.hold:
        larger = sorted(block.predict)
        rows = [
            list(map(TrialScorer(block).score_to_display_value, found.laws.expected_score(size)))
            for size in larger
        ]
        series.append(_series_with_error_bars(_PREDICTED, larger, rows, "chosen"))
    y = Axis(advice.cost_axis_title(block), is_log=block.target is not None)
    return Chart("", Axis(axis_display_name(block.axis), is_log=True), y, tuple(series))


def _chart_settings(regimes: RegimesResult, found: Finding) -> Iterator[Chart]:
    """Yield the best values of each numeric field, with their law and its predictions."""
    block = regimes.block
    sizes = sorted(found.best)
    larger = sorted(block.predict)
    laws = found.laws
    for path, words in field_labels(found.spaces).items():
        best = [found.settings(size)[path] for size in sizes]
        if not all(isinstance(value, (int, float)) for value in best):
            continue
        is_near_one = is_searched_as_one_minus(found.spaces[path])
        series = [
            Series("measured", scale_and_round_values(sizes), scale_and_round_values(best), style="points")
        ]
        if laws and laws.hold and (law := (setting := laws.settings[path]).law):
            grid = np.geomspace(min(sizes + larger), max(sizes + larger), _POINTS)
            curve = np.array([setting.factor(size) * law.at(size) for size in grid])
            series.append(
                Series(
                    "fit",
                    scale_and_round_values(grid),
                    scale_and_round_values(1 - curve if is_near_one else curve),
                )
            )
            rows = [
                (laws.point(size)[path], *(() if laws.keeps else setting.interval(size))) for size in larger
            ]
            if rows:
                series.append(_series_with_error_bars(_PREDICTED, larger, rows, "chosen"))
        y = Axis(f"best {words}", is_log=bool(min(best) > 0) and not is_near_one)
        yield Chart("", Axis(axis_display_name(block.axis), is_log=True), y, tuple(series))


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
    verdict = f"The search has stored {format_count(len(tables), 'run')}, but no result. Regimes are fitted when it ends."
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
