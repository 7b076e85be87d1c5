"""Estimates how further tuning could shift the metrics of a claim's runs, which its verdict must allow for."""

from __future__ import annotations

import math
from collections.abc import Mapping
from statistics import fmean
from typing import NamedTuple

import pandas as pd

from raysim._jobs.study.difference_estimates import Scale
from raysim._report import column_formatting, run_scoring
from raysim._report.run_tables import final_total_or_mean, has_diverged

from ..variants.variant_headroom import VariantTrials
from ..variants.variant_sweep import VariantSweep

GAIN = "possible_gain"
"""The key of a ``TuningPerturbation`` in the ``attrs`` of a run's metrics."""
_LEAST = 1e-12  # share of a loss or cost that is left if the gain has no limit; claims may divide by it


class TuningPerturbation(NamedTuple):
    """A headroom's mean plus its standard deviation, as a change of the metrics: column ← factor × column + shift.

    Args:
        column: the metric that it was tuned by; a cost stands for all costs.
        factor: that by which a loss, a cost or an error falls.
        shift: for an accuracy and its like.
        seeds: those on which the settings were chosen.
        is_unstable: the settings worked on those seeds, but diverge or miss the target on a new one.
        doubt: the share of the change that is the standard deviation.
    """

    column: str
    factor: float
    shift: float
    seeds: int
    is_unstable: bool = False
    doubt: float = 1.0

    def apply(self, table: pd.DataFrame) -> pd.DataFrame:
        """Return a run's metrics with the gain."""
        names = (
            [name for name in map(str, table) if column_formatting.is_cost_column(name)]
            if column_formatting.is_cost_column(self.column)
            else [self.column]
        )
        most = 1 if column_formatting.unit(self.column) == "fraction" else None
        return table.assign(
            **{name: (self.factor * table[name] + self.shift).clip(upper=most) for name in names}
        )


def estimate_tuning_perturbation(
    sweep: VariantSweep, label: str, tables: list[pd.DataFrame]
) -> TuningPerturbation | None:
    """Return the headroom that a study gives a variant, whose compared runs have these metrics; None if it has none."""
    definition = sweep.variants[label].definition
    block = definition.block
    column = block.metric.removeprefix("val_")
    headroom = VariantTrials(sweep.variants[label]).headroom()
    if not sum(headroom) or column not in tables[0]:
        return None
    has_worked = math.isfinite(sweep.winner_runs(label)[0].value(block.metric, definition.mode, block.at))
    is_unstable = has_worked and any(
        _has_missed_or_diverged(table, run_scoring.parse_metric_target(block.at)) for table in tables
    )
    level = fmean(final_total_or_mean(table, column, None) for table in tables)
    factor = max(math.exp(-sum(headroom)), _LEAST)
    doubt = headroom.sd / sum(headroom)
    if Scale.for_metric_column(column, definition.mode).is_share and not level > 1:
        return TuningPerturbation(column, factor, 1 - factor, block.seeds, is_unstable, doubt)
    is_towards_zero = (definition.mode == "min") != (level < 0)
    return TuningPerturbation(
        column, factor if is_towards_zero else 1 / factor, 0.0, block.seeds, is_unstable, doubt
    )


def _has_missed_or_diverged(table: pd.DataFrame, target: Mapping[str, float] | None) -> bool:
    """Return whether a compared run misses the target of its tuning, or diverges if there is none."""
    goal = {name.removeprefix("val_"): value for name, value in (target or {}).items()}
    if not goal or any(name not in table for name in goal):
        return has_diverged(table)
    return math.isnan(
        run_scoring.cost_to_target(run_scoring.table_to_metric_rows(table, [*goal, "round"]), goal, "round")
    )
