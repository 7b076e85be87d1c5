"""The parts of a sweep's report: its verdict, its tables with the runs behind them, and its charts."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import pandas as pd

from raysim._experiment.config.list_fields import format_field_value
from raysim._jobs.study.protocol_text import join_words
from raysim._report.chart_data import Axis, Chart, ChartGroup, Series, Style, scale_and_round_values
from raysim._report.column_formatting import format_count
from raysim._report.field_labels import field_labels
from raysim._report.formatted_table import WrittenTable, build_pivot_table

from ..search.spaces import Listed, label
from ..storage.run_records import Run, group_by_trial, run_report_paths
from ..storage.sweep_metadata import SweepOutline
from . import ranking_criterion, table as tables
from .best_configuration import why_no_best
from .figures import MAX_LINES, SweepPlotter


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
        fields = self._choose_x_and_line_fields()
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

    def _choose_x_and_line_fields(self) -> tuple[str, str] | None:
        """Of two fields, return that of the horizontal axis, and the one with few enough values for a line each."""
        spaces = self._outline.spaces
        counts = {path: self._table[path].nunique() for path in spaces if isinstance(spaces[path], Listed)}
        few = [path for path, count in counts.items() if count <= MAX_LINES]
        if len(spaces) != 2 or not few or self._outline.uses_pbt:
            return None
        by = min(few, key=lambda path: (self._drawing.numeric(path), path.endswith("lr"), counts[path]))
        return next(path for path in spaces if path != by), by

    def charts(self) -> ChartGroup:
        """Return the metric against each field; for a grid of two fields, one chart with several lines."""
        spaces = self._outline.spaces
        if fields := self._choose_x_and_line_fields():
            along, by = fields
            parts = {
                f"{self._labels[by]} = {format_field_value(value)}": part
                for value, part in self._table.groupby(by)
            }
            charts = [self._chart_metric_by_field(along, parts, has_lines=True)]
        else:
            charts = [
                self._chart_metric_by_field(path, {"trials": self._table}, has_lines=len(spaces) == 1)
                for path in spaces
            ]
        caption = ["mean over seeds, with minimum and maximum"] if self._table["runs"].max() > 1 else []
        unranked = self._table[self._drawing.unranked]
        if len(unranked):
            caption.append(
                f"not shown: {len(unranked)} of {len(self._table)} ({self._drawing.why_unranked(unranked)})"
            )
        if beyond := self._drawing.off.sum():
            caption.append(f"{format_count(beyond, 'poor result')} beyond the axis")
        if stopped := (self._table["stopped"] > 0).sum():
            caption.append(f"{stopped} stopped early by the scheduler")
        title = f"{self._measure} by {join_words(self._labels.values())}"
        return ChartGroup("sweep", title, tuple(charts), "; ".join(caption))

    def _chart_metric_by_field(self, field: str, parts: dict[str, pd.DataFrame], has_lines: bool) -> Chart:
        drawing = self._drawing
        x, places = self._axis_and_positions(field)

        def series_of(name: str, part: pd.DataFrame, style: Style, colour: int = 0) -> Series:
            part = part.assign(_x=places).dropna(subset="_mean").sort_values("_x")
            if style == "line" and len(part) == 1:
                style = "points"
            series = Series(
                name,
                scale_and_round_values(part["_x"]),
                scale_and_round_values(part["_mean"]),
                style=style,
                colour=colour,
            )
            if style == "chosen" or not (part["runs"] > 1).any():
                return series
            return replace(
                series, low=scale_and_round_values(part["_low"]), high=scale_and_round_values(part["_high"])
            )

        style = "line" if has_lines and drawing.numeric(field) else "points"
        series = [series_of(name, part, style, i) for i, (name, part) in enumerate(parts.items())]
        series.append(series_of("chosen", self._table.head(1), "chosen", len(parts)))
        low, high = scale_and_round_values(drawing.ends)
        y = Axis(drawing.label, is_log=bool(drawing.on_axis.log), low=low, high=high)
        return Chart("", x, y, tuple(each for each in series if each.xs))

    def _axis_and_positions(self, field: str) -> tuple[Axis, pd.Series]:
        """Return a field's axis, and each configuration's place on it."""
        values = self._table[field]
        is_log = self._drawing.is_logarithmic(field)
        if not self._drawing.numeric(field):
            order = list(dict.fromkeys(self._table.sort_values("trial")[field]))
        elif (is_log and values.min() == 0) or not all(map(math.isfinite, values)):  # 0 has no logarithm
            order = sorted(set(values))
        else:
            return Axis(self._labels[field], is_log), values
        return Axis(self._labels[field], ticks=tuple(map(format_field_value, order))), values.map(order.index)
