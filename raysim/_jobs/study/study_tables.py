"""The tables of a study that has run."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace

import pandas as pd

from raysim._jobs.study import budgets, keep_test_set_unused
from raysim._jobs.study.comparable_metrics import find_differing_fields
from raysim._jobs.study.difference_estimates import LEVEL, NO_HEADROOM
from raysim._jobs.study.outcomes_for_tests import read_samples
from raysim._jobs.study.paired_differences import difference_table, differences_dataframe
from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from raysim._jobs.study.study_record import CellRecord, DerivedRecord, StudyRecord
from raysim._jobs.study.table_cells import CellsWithUnits, ColumnCells, tabulate
from raysim._jobs.study.variants import HEAT_MAP, Panel
from raysim._jobs.study.verdict import ONE_SEED, UNTESTED, WITHIN, describe_verdicts, quote_first_names
from raysim._report.column_formatting import (
    PRIVACY,
    Mode,
    is_cost_column,
    is_cumulative_column,
    label,
)
from raysim._report.formatted_table import WrittenTable, build_pivot_table
from raysim._report.headline_metric import default_headline_column, headline_columns, leading_columns, notes
from raysim._report.run_tables import (
    Runs,
    all_metric_tables,
    columns_to_print,
    final_values_table,
    require_column,
    summarise_runs,
)
from raysim._report.time_against_bandwidth import time_to_target_tables
from raysim._report.tuned_epsilon import OF_ONE_RUN, describe_uncovered_choice, metrics_column, tuned_column


@dataclass(frozen=True)
class StudyTables(StudyRecord):
    """A study's record with its runs, from which all its tables and figures come. Make it with ``of``.

    Args:
        every_run: the metrics by label, also those of ablations and sensitivity.
        left_out: the folders of runs without metrics, by what is wrong with them.
        order: all variants; a variant's place decides its colour.
    """

    every_run: Runs = field(default_factory=dict)
    left_out: Mapping[str, Sequence[str]] = field(default_factory=dict)
    order: tuple[str, ...] = ()
    earlier: StudyTables | None = None

    @classmethod
    def of(cls, record: StudyRecord, every_run: Runs, earlier: StudyTables | None = None) -> StudyTables:
        """Return the tables of a record, given its runs and the tables of the look before."""
        given = {each.name: getattr(record, each.name) for each in fields(record)}
        given["earlier"] = earlier
        tables = cls(**given, every_run=every_run, order=record.list_names())
        if record.grid is None:
            derived = {each.name for each in record.derived}
            tables = replace(tables, variants=tuple(name for name in every_run if name not in derived))
        return tables._with_epsilon_of_one_run()

    def with_panels(self, panels: tuple[Panel, ...] | None) -> StudyTables:
        """Return the tables with other panels, if any are given."""
        return replace(self, panels=panels)._with_epsilon_of_one_run() if panels else self

    def _with_epsilon_of_one_run(self) -> StudyTables:
        """Return tables in which every ε has the name of a tuned result, if they are one; see ``tuned_epsilon.py``."""
        columns = {name for table in all_metric_tables(self.every_run) for name in table}
        if not self.has_tuned_epsilon or columns.isdisjoint(PRIVACY):
            return self
        return replace(
            self,
            every_run={
                name: [table.rename(columns=OF_ONE_RUN) for table in runs]
                for name, runs in self.every_run.items()
            },
            panels=tuple(
                Panel(each.metric and tuned_column(each.metric), tuple(map(tuned_column, each.against)))
                for each in self.panels
            ),
            columns=tuple(map(tuned_column, self.columns)),
            budget=self.budget and {tuned_column(cost): limit for cost, limit in self.budget.items()},
            tuned_by=self.tuned_by and (tuned_column(self.tuned_by[0]), self.tuned_by[1]),
        )

    def cell(self, name: str) -> CellRecord:
        """Return the record of a label. The user may have added its runs by hand."""
        return self.cells.get(name) or CellRecord()

    @property
    def has_differences(self) -> bool:
        """True if there are variants whose differences can be tested."""
        return bool(self.look) and self.seeds > 1 and len(self.variants) > 1

    def _differing_fields(self, column: str, names: Iterable[str]) -> list[str]:
        return find_differing_fields(column, [self.cell(name).meaning for name in names])

    @functools.cached_property
    def _folders(self) -> dict[str, tuple[str, ...]]:
        return {
            name: tuple(f"{cell.folder}-{table.attrs.get('seed')}" for table in self.every_run[name])
            for name, cell in self.cells.items()
            if name in self.every_run
        }

    @functools.cached_property
    def curves(self) -> Runs:
        """The whole runs that are shown."""
        return {name: self.every_run[name] for name, _, _ in self.layout.cells() if name in self.every_run}

    @functools.cached_property
    def runs(self) -> Runs:
        """The shown runs, cut at the round at which they are compared."""
        if (by := self.best_by) is None:
            return self.curves
        require_column(self.curves, by[0])
        return {
            name: [keep_test_set_unused.truncate_at_best_round(t, *by) for t in tables]
            for name, tables in self.curves.items()
        }

    @functools.cached_property
    def ablations(self) -> StudyTables | None:
        """The ablations beside the variant that they start from."""
        return self._tables_for_derived("ablations", [each for each in self.derived if not each.field])

    @functools.cached_property
    def sensitivity(self) -> StudyTables | None:
        """The same for the variants with one changed value."""
        return self._tables_for_derived("sensitivity", [each for each in self.derived if each.field])

    def _tables_for_derived(self, title: str, derived: list[DerivedRecord]) -> StudyTables | None:
        """Return the tables of ablations or sensitivity. These are not tuned, so they have no headroom."""
        if not derived:
            return None
        start = derived[0].of or self.baseline
        tables = replace(
            self,
            name=f"{self.name}, {title}",
            variants=(start, *(each.name for each in derived)),
            baseline=start,
            derived=tuple(derived),
        )
        untuned = replace(tables, is_tuned=False, tuning=None, level=LEVEL, earlier=None, remarks=())
        return untuned if untuned.curves else None

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant, each metric beside its standard deviation."""
        rounds = ("round",) if self.target else self._round_column_if_varying
        return summarise_runs(
            self.runs, (*self.ranked_metrics(), *rounds, *self.columns), self.target, self.last
        )

    def shown_columns(self) -> list[str]:
        """Return the columns of the final values. Under conditions each takes a table, so fewer are shown."""
        if self.grid is not None:
            return self._two_way_columns()
        return columns_to_print(self.numbers(), all_metric_tables(self.runs), self._named_columns())

    def compared_columns(self) -> list[str]:
        """Return the columns in which variants are compared with the baseline."""
        return [name for name in self.shown_columns() if name != "seconds" or self.grid is not None]

    @functools.cached_property
    def _pairwise_test_cache(self) -> dict[str, PairwiseTests]:
        return {}

    def tests(self, column: str) -> PairwiseTests:
        """Return the tests of all pairs of variants in a column."""
        if column not in self._pairwise_test_cache:
            tuned = self.cells if self.is_tuned else {}
            headrooms = {
                name: each.headrooms.get(metrics_column(column), NO_HEADROOM) for name, each in tuned.items()
            }
            ends_by_chance = self.best_by is not None or any(c.ends_by_chance for c in self.cells.values())
            self._pairwise_test_cache[column] = PairwiseTests(
                column,
                samples=read_samples(self.runs, column, self.target, self.last, headrooms, ends_by_chance),
                mode=self.tested_direction(column),
                grid=self.layout,
                is_comparable=lambda *pair: not self._differing_fields(column, pair),
                # A special case may well cost less for the same results.
                includes=lambda general, special: (
                    self._follows_training(column)
                    and general in tuned
                    and special in tuned[general].special_cases
                ),
                listed=[name for name, each in tuned.items() if each.is_listed],
                level=self.level,
                earlier=self.earlier and self.earlier.tests(column),
                renewed=self.renewed,
            )
        return self._pairwise_test_cache[column]

    def _follows_training(self, column: str) -> bool:
        return not is_cost_column(column) or (column == "round" and bool(self.target))

    def difference_numbers(self) -> pd.DataFrame:
        """Return each variant's differences to the baseline; see ``Study.differences``."""
        return differences_dataframe(list(map(self.tests, self.compared_columns())), self.baseline)

    def columns_with_verdict(self) -> list[str]:
        """Return the columns that get a verdict."""
        if self.grid is not None:
            return [self.main_column()]
        ranked = list(self.ranked_metrics())
        if self.target:
            costs = list(filter(is_cumulative_column, self.compared_columns()))
            ranked = ranked if self.tuned_by else []
            if set(ranked).isdisjoint(costs):  # the target asks for costs in any case
                ranked += costs
        return ranked

    def differences(self) -> WrittenTable:
        """Return the paired differences with units, and below them the verdict."""
        columns = self.compared_columns()
        ranked = self.columns_with_verdict()
        if self.grid is None and self.target:
            columns = list(dict.fromkeys([*filter(is_cumulative_column, columns), *ranked]))
        table = difference_table(self.name, list(map(self.tests, columns)), self.baseline, ranked)
        conditions: list[str | None] = list(self.layout.conditions)
        if len(conditions) > 1:
            conditions.append(OVERALL)
        verdicts = describe_verdicts((self.tests(self.verdict_column()), each) for each in conditions)
        return replace(table, notes=(*table.notes, *verdicts, *self.describe_other_winners()))

    def verdict_column(self) -> str:
        """Return the column of the verdict: the main one, unless the variants are ranked by another."""
        main = self.main_column()
        if self.grid is not None:
            return main
        if self.tuned_by and self.tuned_by[0] in self.ranked_metrics():
            return self.tuned_by[0]
        judged = sorted(self.columns_with_verdict(), key=lambda name: name != main)
        return next((name for name in judged if self.tests(name).best()), main)

    def describe_other_winners(self) -> Iterator[str]:
        """Yield the other columns by which the winner of the verdict is clearly beaten."""
        winners = self.tests(self.verdict_column()).best() if self.grid is None and self.look else []
        for tests in map(self.tests, self.columns_with_verdict() if winners else ()):
            better = [each for each in tests.best() if tests.answer(each, winners[0]) == "better"]
            if better and set(better).isdisjoint(winners):
                yield f'By {label(tests.column)}, "{winners[0]}" loses to {quote_first_names(better)}.'

    def differences_for_paper(self) -> WrittenTable:
        """Return the differences; under conditions those of the main column, with a row for each condition."""
        table = self.differences()
        heading = label(self.main_column())
        if self.grid is None or heading not in table.columns or not table.rows:
            return table
        texts = {row[0]: row[table.columns.index(heading)] for row in table.rows}
        levels = self.grid.levels()
        cells = {(levels[c], (v,)): texts[name] for name, c, v in self.grid.cells() if name in texts}
        names = tuple(self.grid.axes) or ("condition",), ("variant",)
        return build_pivot_table(f"{table.title}. Metric: {heading}", names, cells)

    def ranked_metrics(self) -> dict[str, Mode]:
        """Return the columns that decide which variant is the best, each with its direction."""
        if self.tuned_by and self._is_measured(self.tuned_by[0]):
            return dict([self.tuned_by])
        tables = all_metric_tables(self.runs)
        names = [*leading_columns(tables), *(panel.metric for panel in self.panels if panel.metric)]
        if self._differing_fields(default_headline_column(tables), self.runs):
            names += self.metrics
        ranked: dict[str, Mode] = {}
        for name in names:
            if self._is_measured(name) and not is_cumulative_column(name) and (mode := self.direction(name)):
                ranked[name] = mode
        if len(ranked) > 1 and all(panel.metric != "train_loss" for panel in self.panels):
            ranked.pop("train_loss", None)  # it only stands in where nothing is measured on test examples
        return ranked

    def _is_measured(self, column: str) -> bool:
        return all(any(column in table for table in tables) for tables in self.runs.values())

    def panel_metrics(self) -> list[str]:
        """Return the metric of each panel."""
        return [
            panel.metric or default_headline_column(all_metric_tables(self.runs)) for panel in self.panels
        ]

    def pairs(self) -> list[tuple[str, str]]:
        """Return the vertical and the horizontal column of each panel."""
        return [
            (y, x) for y, panel in zip(self.panel_metrics(), self.panels, strict=True) for x in panel.against
        ]

    def curve_axis_pairs(self) -> list[tuple[str, str]]:
        """Return the same with curves in the place of heat maps."""
        return [(y, "round" if x == HEAT_MAP else x) for y, x in self.pairs()]

    def main_column(self) -> str:
        """Return the column of a paper's first table."""
        if self.target:
            return self._cost_columns()[0]
        comparable = self.ranked_metrics().keys() - self.incomparable_columns().keys()
        return next((name for name in self._two_way_columns() if name in comparable), self.panel_metrics()[0])

    def _cost_columns(self) -> list[str]:
        """The costs of a target under conditions: that of tuning, those of the panels, and the usual ones."""
        named = [*(self.tuned_by or ())[:1], *(x for _, x in self.pairs()), "round", "sim_seconds", "bits_up"]
        return [
            name
            for name in dict.fromkeys(named)
            if self.target and is_cumulative_column(name) and self._is_measured(name)
        ]

    def column_cells(self, column: str) -> ColumnCells:
        """Return a column's values, and the best of them.

        Raises:
            ConfigError: no run has such a column.
        """
        for name in (column, *(self.target or ())):
            require_column(self.runs, name)
        target = self.target if is_cost_column(column) else None
        is_ranked = self.grid is not None or self._is_ranked(column)
        return ColumnCells(
            self.runs, self.tests(column), self.baseline, target, self._folders, bool(self.look), is_ranked
        )

    def _named_columns(self) -> list[str]:
        """The columns that the study names anywhere."""
        return [*self.columns, *self.panel_metrics(), *(self.target or ()), *self.ranked_metrics()]

    def _two_way_columns(self) -> list[str]:
        """Under conditions, the columns that get a table."""
        is_default = any(panel.metric is None for panel in self.panels)
        lacks_verdict = is_default and (
            self.incomparable_columns() or self.panel_metrics()[0] == "train_loss"
        )
        ranked = self.ranked_metrics() if self.tuned_by or lacks_verdict else ()
        private = [name for name in PRIVACY if any(name in table for table in all_metric_tables(self.runs))]
        return list(
            dict.fromkeys(
                [
                    *self.panel_metrics(),
                    *ranked,
                    *self._cost_columns(),
                    *self._round_column_if_varying,
                    *self.columns,
                    *private,
                ]
            )
        )

    @property
    def _round_column_if_varying(self) -> tuple[str, ...]:
        may_differ = self.is_cut or any(each.has_stop_rules for each in self.cells.values())
        return ("round",) if may_differ else ()

    def _labels_by_condition(self) -> dict[str, list[str]]:
        """The labels that are compared with each other, by condition."""
        groups: dict[str, list[str]] = {}
        for name, condition, _ in self.layout.cells():
            if name in self.runs:
                groups.setdefault(condition, []).append(name)
        return groups

    def incomparable_columns(self) -> dict[str, list[str]]:
        """Return the main columns that mean different things for the variants, each with the fields that cause it."""
        found = {}
        for column in dict.fromkeys(
            [*headline_columns(all_metric_tables(self.runs)), *self._named_columns()]
        ):
            fields = [
                path
                for group in self._labels_by_condition().values()
                for path in self._differing_fields(column, group)
            ]
            found |= {column: list(dict.fromkeys(fields))} if fields else {}
        return found

    def all_tables(self) -> list[WrittenTable]:
        """Return the final values, the times to the target, the differences, the ablations and the sensitivity."""
        return [*self._method_comparison_tables(), *self.derived_tables()]

    def derived_tables(self) -> list[WrittenTable]:
        """Return a table of the ablations and one of the sensitivity, as far as there are any."""
        return [
            next(iter(each.tables_for_paper().values()))
            for each in (self.ablations, self.sensitivity)
            if each
        ]

    def times_to_target(self) -> list[WrittenTable]:
        """Return the time at each bandwidth, for each condition."""
        tables = []
        for condition in self._labels_by_condition():
            runs = self.layout.entries_for_condition(condition, self.runs)
            tables += time_to_target_tables(runs, self.target, self.layout.label(self.name, condition))
        return tables

    def _method_comparison_tables(self) -> list[WrittenTable]:
        *tables, last = [*self.final_values(), *self.times_to_target()]
        if len(self.grid.variants if self.grid else self.runs) < 2:
            return [*tables, last]
        if self.has_differences:
            return [*tables, last, self.differences()]
        return [*tables, replace(last, notes=(*last.notes, UNTESTED if self.seeds > 1 else ONE_SEED))]

    def final_values(self, main_first: bool = False) -> list[WrittenTable]:
        """Return the final values with units, and the chosen values; with ``main_first`` the first has the notes."""
        if self.grid is None:
            tables = [self._table_with_units()]
        else:
            columns = dict.fromkeys([*[self.main_column()] * main_first, *self.shown_columns()])
            tables = tabulate(self.name, list(map(self.column_cells, columns)), self.transpose)
        said = (
            *notes(all_metric_tables(self.runs)),
            *self.notes_on_values(),
            *self.remarks,
            *self._explain_marks(),
        )
        place = 0 if main_first else -1
        tables[place] = replace(tables[place], notes=said)
        return [*tables, replace(self.tuning.table, notes=self.tuning.notes)] if self.tuning else tables

    def _table_with_units(self) -> WrittenTable:
        """Return the final values of a study without conditions, in the words of ``Result.table``."""
        runs = all_metric_tables(self.runs)
        summary = final_values_table(
            self.numbers(), self.name, self.target, tables=runs, named=self._named_columns()
        )
        columns = []
        for j, name in enumerate(self.shown_columns(), 1):
            texts = {row[0]: row[j] for row in summary.rows}
            columns.append(CellsWithUnits(**vars(self.column_cells(name)), values_with_units=texts))
        [table] = tabulate(self.name, columns, self.transpose)
        title = summary.title.replace(f"of {self.seeds} seeds", f"of {columns[0].seed_counts} seeds")
        return replace(table, title=title, columns=("variant", *table.columns[1:]))

    def _is_ranked(self, column: str) -> bool:
        return len(self.runs) > 1 and (column in self.ranked_metrics() or column in self._cost_columns())

    def tables_for_paper(self) -> dict[str, WrittenTable]:
        """Return the tables of results by column, the main one first. They have units in their headings."""
        columns = list(dict.fromkeys([self.main_column(), *self.compared_columns()]))
        said = (*self.notes_on_values(), *self.remarks, *self._explain_marks(), *[UNTESTED] * (not self.look))
        tables = tabulate(self.name, list(map(self.column_cells, columns)), self.transpose)
        return {name: replace(table, notes=said) for name, table in zip(columns, tables, strict=False)}

    def _explain_marks(self) -> Iterator[str]:
        if self.grid and self.has_differences:
            yield (
                "Bold: the best mean. Underlined: those that it does not beat. The answers are against "
                f'"{self.baseline}", and equal means {WITHIN}.'
            )

    def notes_on_values(self) -> Iterator[str]:
        """Yield sentences on what a value is."""
        if self.budget:
            rounds = {name: self.cell(name).rounds for name in self.curves}
            yield budgets.describe_budget(self.budget, self.curves, rounds)
        if text := describe_uncovered_choice(
            name for table in all_metric_tables(self.runs) for name in table
        ):
            yield text
        if self.last > 1:
            yield f"A final value is the mean of a run's last {self.last} evaluations."
        if self.best_by:
            yield f"Each run counts up to its round with the best {label(self.best_by[0])}."
        elif self.is_cut:
            yield "Each variant ends at the round that was its best in tuning."
        if found := self.incomparable_columns():
            fields = dict.fromkeys(path for paths in found.values() for path in paths)
            yield (
                f"The variants differ in {' and '.join(fields)}, so their {' and '.join(map(label, found))} "
                f"{'is' if len(found) == 1 else 'are'} not comparable, and get{'s' if len(found) == 1 else ''} no "
                "difference or verdict."
            )
