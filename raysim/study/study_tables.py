"""The tables of a study that has run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import pandas as pd

from raysim.report.bandwidth import tables_of_times
from raysim.report.headline import headline, headlines, notes
from raysim.report.tables import Runs, all_tables, final_values, shown_columns, summarise_runs
from raysim.report.units import is_total
from raysim.report.written_table import WrittenTable
from raysim.simulation import Simulation
from raysim.study import budgets, summary
from raysim.study.differences import Comparison
from raysim.study.summary import Grid
from raysim.study.variants import Panel


@dataclass(frozen=True)
class StudyTables:
    """A study's runs, with what decides its tables; see ``Study`` for the fields.

    Args:
        margins: returns the ``Comparison.margins`` of some columns.
        further: returns tables that follow the final values, such as the chosen values.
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
    margins: Callable[[Sequence[str]], Mapping[str, Mapping[str, float]]]
    further: Callable[[], list[WrittenTable]]

    def numbers(self) -> pd.DataFrame:
        """Return a row per variant, each metric beside its standard deviation."""
        rounds = ("round",) if self.target else self._rounds
        return summarise_runs(self.runs, (*rounds, *self.columns), self.target)

    def comparison(self) -> Comparison:
        """Return the variants, each beside its baseline."""
        plain = self._plain_comparison()
        return replace(plain, margins=self.margins(plain.columns))

    def _plain_comparison(self) -> Comparison:
        runs = self.runs
        if self.grid is None:
            columns = shown_columns(self.numbers(), all_tables(runs), self._named_columns())
            columns = [name for name in columns if name != "seconds"]
            return Comparison(runs, dict.fromkeys(runs, self.baseline), columns, self.target)
        labels = {(condition, variant): label for label, condition, variant in self.grid.cells()}
        baselines = {label: labels[condition, self.baseline] for (condition, _), label in labels.items()}
        return Comparison(runs, baselines, list(dict.fromkeys([*self.metrics(), *self._rounds])), None)

    def differences(self) -> WrittenTable:
        """Return the paired differences with units."""
        comparison = self.comparison()
        title = f'{self.name}: difference to "{self.baseline}", paired by seed (95 % interval)'
        if self.grid is not None:
            return comparison.difference_table(title, ())
        if not self.target:
            return comparison.difference_table(title, headlines(all_tables(self.runs)))
        costs = [name for name in comparison.columns if is_total(name)]
        return replace(comparison, columns=costs).difference_table(title, costs)

    def metrics(self) -> list[str]:
        """Return the metric of each panel."""
        return [panel.metric or headline(all_tables(self.runs)) for panel in self.panels]

    def _named_columns(self) -> list[str]:
        """The columns that the study names anywhere."""
        return [*self.columns, *self.metrics(), *(self.target or ())]

    @property
    def _rounds(self) -> tuple[str, ...]:
        return ("round",) if any(simulation.stop for simulation in self.variants.values()) else ()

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
            tables = summary.tables(self.runs, self.grid, [*self.metrics(), *self._rounds], self.name)
        said = [budgets.describe_budget(self.budget, self.runs, self.variants)] if self.budget else []
        tables[-1] = replace(tables[-1], notes=(*notes(runs), *said))
        return [*tables, *self.further()]
