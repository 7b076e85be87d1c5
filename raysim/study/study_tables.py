"""The tables of a study that has run."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import fmean

import pandas as pd

from raysim.evaluation.evaluation import Evaluation
from raysim.report.bandwidth import tables_of_times
from raysim.report.headline import headline, headlines, notes, shown_first
from raysim.report.judging import At, cost_unseen, rows_of, window_of
from raysim.report.tables import Runs, all_tables, final_values, shown_columns, summarise_runs
from raysim.report.units import PRIVACY, Mode, direction, is_total, label
from raysim.report.written_table import WrittenTable
from raysim.simulation import Simulation
from raysim.study import budgets, summary
from raysim.study.comparable import Meanings
from raysim.study.differences import Comparison, Margin, Margins
from raysim.study.summary import Grid
from raysim.study.variants import Panel


@dataclass(frozen=True)
class StudyTables:
    """A study's runs, with what decides its tables; see ``Study`` for the fields.

    Args:
        variants: the experiments as they are written, within the budget.
        margins: what the variants might still gain by tuning.
        further: returns tables that follow the final values, such as the chosen values.
        meanings: tells which variants can be compared by a column.
        tuned_by: the column that the user has named to tune by, and its direction.
        at: "last", "best", or a number of last evaluations, as in ``tune``.
        remarks: sentences on the runs, for the foot of the final values.
    """

    name: str
    variants: Mapping[str, Simulation]
    runs: Runs
    seeds: int
    panels: tuple[Panel, ...]
    columns: tuple[str, ...]
    grid: Grid | None
    target: dict[str, float] | None
    budget: dict[str, float] | None
    baseline: str
    margins: Margins
    further: Callable[[], list[WrittenTable]]
    meanings: Meanings
    tuned_by: tuple[str, Mode] | None
    at: At
    remarks: Sequence[str]

    @property
    def last(self) -> int:
        """The number of last evaluations whose mean is a final value."""
        return window_of(self.at) or 1

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant, each metric beside its standard deviation."""
        rounds = ("round",) if self.target else self._rounds
        return summarise_runs(
            self.runs, (*self.ranked_metrics(), *rounds, *self.columns), self.target, self.last
        )

    def comparison(self) -> Comparison:
        """Return the variants, each beside its baseline."""
        runs, target = self.runs, self.target
        if self.grid is None:
            columns = shown_columns(self.numbers(), all_tables(runs), self._named_columns())
            columns = [name for name in columns if name != "seconds"]
            baselines = dict.fromkeys(runs, self.baseline)
        else:
            labels = {(condition, variant): label for label, condition, variant in self.grid.cells()}
            baselines = {label: labels[condition, self.baseline] for (condition, _), label in labels.items()}
            columns, target = self._two_way_columns(), None
        differing = self.meanings.differing_fields
        return Comparison(
            runs, baselines, columns, target, self._margin, self.last, differing, self._direction
        )

    def _margin(self, column: str, mode: Mode, worse: str, better: str) -> Margin:
        """That of tuning; and for the costs of a target, what variants with different periods leave unseen."""
        of_tuning = self.margins(column, mode, worse, better)
        if not self.target or self.grid is not None or not is_total(column) or len(self._periods) < 2:
            return of_tuning
        rows = (rows_of(table, [*self.target, column]) for table in self.runs[worse])
        unseen = fmean(cost_unseen(each, self.target, column) for each in rows)
        return max(of_tuning, Margin(unseen, "evaluations", of_tuning.seeds)) if unseen else of_tuning

    @functools.cached_property
    def _periods(self) -> set[tuple[int, int]]:
        return {(each.evaluate_every, each.evaluation.every or 1) for each in self.variants.values()}

    def differences(self) -> WrittenTable:
        """Return the paired differences with units."""
        comparison = self.comparison()
        title = f'{self.name}: difference to "{self.baseline}", paired by seed (95 % interval)'
        if self.grid is not None:
            shown = [each for each in self.ranked_metrics().items() if each[0] in comparison.columns]
            return comparison.difference_table(title, dict(shown[:1]))
        if not self.target:
            return comparison.difference_table(title, self.ranked_metrics())
        costs: dict[str, Mode] = {name: "min" for name in comparison.columns if is_total(name)}
        ranked = self.ranked_metrics() if self.tuned_by else {}
        if ranked.keys().isdisjoint(costs):  # the target asks for costs in any case
            ranked |= costs
        return replace(comparison, columns=list(costs | ranked)).difference_table(title, ranked)

    def ranked_metrics(self) -> dict[str, Mode]:
        """Return the columns that decide which variant is the best, each with its direction."""
        if self.tuned_by and self._is_measured(self.tuned_by[0]):
            return dict([self.tuned_by])
        tables = all_tables(self.runs)
        names = [*shown_first(tables), *(panel.metric for panel in self.panels if panel.metric)]
        if self.meanings.differing_fields(headline(tables), self.runs):
            names += [metric.column for metric in self._evaluation.metrics]
        ranked: dict[str, Mode] = {}
        for name in names:
            if self._is_measured(name) and not is_total(name) and (mode := self._direction(name)):
                ranked[name] = mode
        if len(ranked) > 1 and all(panel.metric != "train_loss" for panel in self.panels):
            ranked.pop("train_loss", None)  # it only stands in where nothing is measured on test examples
        return ranked

    @property
    def _evaluation(self) -> Evaluation:
        return next(iter(self.variants.values())).evaluation

    def _direction(self, column: str) -> Mode | None:
        if self.tuned_by and column == self.tuned_by[0]:
            return self.tuned_by[1]
        return (
            self._evaluation.direction(column) or direction(column) or ("min" if is_total(column) else None)
        )

    def _is_measured(self, column: str) -> bool:
        return all(any(column in table for table in tables) for tables in self.runs.values())

    def metrics(self) -> list[str]:
        """Return the metric of each panel."""
        return [panel.metric or headline(all_tables(self.runs)) for panel in self.panels]

    def _named_columns(self) -> list[str]:
        """The columns that the study names anywhere."""
        return [*self.columns, *self.metrics(), *(self.target or ()), *self.ranked_metrics()]

    def _two_way_columns(self) -> list[str]:
        """Under conditions, the columns that get a table."""
        is_default = any(panel.metric is None for panel in self.panels)
        lacks_verdict = is_default and (self.incomparable_columns() or self.metrics()[0] == "train_loss")
        ranked = self.ranked_metrics() if self.tuned_by or lacks_verdict else ()
        private = [name for name in PRIVACY if any(name in table for table in all_tables(self.runs))]
        return list(dict.fromkeys([*self.metrics(), *ranked, *self._rounds, *private]))

    @property
    def _rounds(self) -> tuple[str, ...]:
        may_differ = self.at == "best" or any(simulation.stop for simulation in self.variants.values())
        return ("round",) if may_differ else ()

    def _groups(self) -> dict[str, list[str]]:
        """The labels that are compared with each other, by condition."""
        if self.grid is None:
            return {"": list(self.runs)}
        groups: dict[str, list[str]] = {}
        for name, condition, _ in self.grid.cells():
            groups.setdefault(condition, []).append(name)
        return groups

    def incomparable_columns(self) -> dict[str, list[str]]:
        """Return the main columns that mean different things for the variants, each with the fields that cause it."""
        found = {}
        for column in dict.fromkeys([*headlines(all_tables(self.runs)), *self._named_columns()]):
            fields = [
                path
                for group in self._groups().values()
                for path in self.meanings.differing_fields(column, group)
            ]
            found |= {column: list(dict.fromkeys(fields))} if fields else {}
        return found

    def corrections(self) -> list[str]:
        """Return in words how the verdict differs from that of releases up to 0.6."""
        usual = headlines(all_tables(self.runs))
        decides = [] if self.target and not self.tuned_by else list(self.ranked_metrics())
        is_other = bool(self.tuned_by) or usual == ["train_loss"]
        reasons = [f"it goes by the {label(name)}" for name in decides if name not in usual and is_other]
        reasons += [f"the {label(name)} cannot be compared" for name in self.incomparable_columns()]
        found = self.comparison().numbers()
        if (((found["low"] > 0) | (found["high"] < 0)) & ~found["clear"].astype(bool)).any():
            reasons.append("it allows for the number of comparisons, and for what tuning may have missed")
        return reasons + ([f"values are means of the last {self.last} evaluations"] if self.last > 1 else [])

    def all_tables(self) -> list[WrittenTable]:
        """Return the final values, the times to the target, and the differences."""
        *tables, last = [*self.final_values(), *tables_of_times(self.runs, self.target, self.name)]
        if len(self.grid.variants if self.grid else self.runs) < 2:
            return [*tables, last]
        if self.seeds > 1:
            return [*tables, last, self.differences()]
        return [*tables, replace(last, notes=(*last.notes, "One seed cannot tell a difference from chance."))]

    def final_values(self) -> list[WrittenTable]:
        """Return the final values with units, and the further tables."""
        runs, named = all_tables(self.runs), self._named_columns()
        if self.grid is None:
            tables = [final_values(self.numbers(), self.name, self.target, tables=runs, named=named)]
        else:
            tables = summary.tables(
                self.runs, self.grid, self._two_way_columns(), self.name, self._mode_in, self.last
            )
        tables[-1] = replace(tables[-1], notes=(*notes(runs), *self._notes(), *self.remarks))
        return [*tables, *self.further()]

    def _mode_in(self, column: str, condition: str) -> Mode | None:
        is_comparable = not self.meanings.differing_fields(column, self._groups()[condition])
        return self._direction(column) if is_comparable else None

    def _notes(self) -> Iterator[str]:
        if self.budget:
            yield budgets.describe_budget(self.budget, self.runs, self.variants)
        if self.last > 1:
            yield f"A final value is the mean of a run's last {self.last} evaluations."
        if self.at == "best":
            yield "Each variant ends at the round that was its best in tuning."
        if found := self.incomparable_columns():
            fields = dict.fromkeys(path for paths in found.values() for path in paths)
            yield (
                f"The variants differ in {' and '.join(fields)}, so their {' and '.join(map(label, found))} "
                f"{'is' if len(found) == 1 else 'are'} not comparable, and get{'s' if len(found) == 1 else ''} no "
                "difference or verdict."
            )
