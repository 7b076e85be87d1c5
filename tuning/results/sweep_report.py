"""The parts of a sweep's report: its verdict, its tables with the runs behind them, and its charts."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

from raysim._experiment.config.list_fields import format_field_value
from raysim._jobs.study.protocol_text import join_words
from raysim._report.chart_data import ChartGroup
from raysim._report.column_formatting import format_count
from raysim._report.field_labels import field_labels
from raysim._report.formatted_table import WrittenTable, build_pivot_table

from ..search.spaces import Listed, label
from ..storage.run_records import Run, group_by_trial, run_report_paths
from ..storage.sweep_metadata import SweepOutline
from . import ranking_criterion, table as tables
from .best_configuration import why_no_best
from .figures import SweepPlotter, chart_metric


class SweepReport:
    """Describes a sweep that has runs, with the numbers of its figure."""

    def __init__(self, runs: list[Run], outline: SweepOutline) -> None:
        self._runs = runs
        self._outline = outline
        self._by_trial = group_by_trial(runs)
        self._drawing = SweepPlotter(runs, outline)
        self._table = self._drawing.table
        self._labels = field_labels(outline.spaces)
        self._measure = ranking_criterion.describe_ranking_metric(outline.block.metric, outline.block.at)

    def verdict(self) -> str:
        """Name the best configuration with its result, or say why there is none."""
        best = self._table.head(1).to_dict("records")[0]
        if math.isnan(best["_mean"]):
            return why_no_best(self._runs, self._outline)
        values = label(self._by_trial[best["trial"]][0].values) or "the experiment as it is"
        count = format_count(len(self._table), "configuration")
        return f"Best of {count} by {self._measure}: {values}, with {self._result_text(best)}."

    def _result_text(self, row: dict[Any, Any]) -> str:
        return tables.format_metric_cell(self._outline.block.metric, row, len(self._outline.seeds))

    def ranking_table(self, folder: str = "") -> WrittenTable:
        """Return all configurations, the best first; ``folder`` is the sweep's within the job's."""
        ranked = tables.summary_table(self._runs, self._outline)
        column = len(self._outline.spaces)
        runs = [
            (i, column, run_report_paths(self._by_trial[trial], folder))
            for i, trial in enumerate(ranked["trial"])
        ]
        return replace(tables.table_with_units(ranked, self._outline), runs=tuple(runs))

    def two_way_tables(self) -> list[WrittenTable]:
        """Return the results of a grid over two fields, such as step size by batch size; else nothing."""
        fields = self._drawing.choose_x_and_line_fields()
        if not fields or not isinstance(self._outline.spaces[fields[0]], Listed):
            return []
        down, across = fields
        texts = {}
        bold = []
        runs = []
        for rank, row in self._table.sort_values("trial").to_dict("index").items():
            group = self._by_trial[row["trial"]]
            key = (format_field_value(group[0].values[down]),), (format_field_value(group[0].values[across]),)
            texts[key] = self._result_text(row)
            runs.append((*key, run_report_paths(group)))
            if math.isfinite(row["_mean"]) and (rank == 0 or row["tied"]):
                bold.append(key)
        title = f"{self._outline.name}: {self._measure}, with a column for each value of {across}"
        return [
            build_pivot_table(title, ((self._labels[down],), (self._labels[across],)), texts, bold, runs=runs)
        ]

    def charts(self) -> ChartGroup:
        """Return the metric against the varied fields."""
        return chart_metric(self._drawing, f"{self._measure} by {join_words(self._labels.values())}")
