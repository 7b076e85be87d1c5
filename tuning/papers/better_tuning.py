"""What a claim's runs might look like with better settings, which its verdict must allow for."""

from __future__ import annotations

import math
from collections.abc import Mapping
from statistics import fmean
from typing import NamedTuple

import pandas as pd

from raysim.report import judging, units
from raysim.report.tables import counted_value, has_diverged

from ..variants.possible_gains import PossibleGains
from ..variants.variant_sweep import VariantSweep

GAIN = "possible_gain"
"""The key of a ``Gain`` in the ``attrs`` of a run's metrics."""
_LEAST = 1e-12  # share of a loss or cost that is left if the gain has no limit; claims may divide by it


class Gain(NamedTuple):
    """The margin of a tuned variant, as a change of its metrics: column ← factor × column + shift.

    Args:
        column: the metric that it was tuned by; a cost stands for all costs.
        factor: for costs and positive losses, which fall by shares.
        shift: for other metrics.
        seeds: those on which the settings were chosen.
        is_unstable: the settings worked on those seeds, but diverge or miss the target on a new one.
    """

    column: str
    factor: float
    shift: float
    seeds: int
    is_unstable: bool = False

    def apply(self, table: pd.DataFrame) -> pd.DataFrame:
        """Return a run's metrics with the gain."""
        names = (
            [name for name in map(str, table) if units.is_cost(name)]
            if units.is_cost(self.column)
            else [self.column]
        )
        most = 1 if units.unit(self.column) == "fraction" else None
        return table.assign(
            **{name: (self.factor * table[name] + self.shift).clip(upper=most) for name in names}
        )


def gain_of(sweep: VariantSweep, label: str, tables: list[pd.DataFrame]) -> Gain | None:
    """Return the margin that a study gives a variant, whose compared runs have these metrics; None if it has none."""
    definition = sweep.variants[label].definition
    column, mode = definition.block.metric.removeprefix("val_"), definition.mode
    margin = PossibleGains({label: sweep.variants[label]}).margin_of(label, column, mode)
    if not margin.size or column not in tables[0]:
        return None
    level = margin.level
    target = judging.target_of(definition.block.at)
    is_unstable = math.isfinite(level) and any(_has_failed(table, target) for table in tables)
    if not target:
        level = min(level, fmean(counted_value(table, column, None) for table in tables))
    if mode == "min" and not level <= 0:  # NaN if the winner has no result
        share = margin.size / level if math.isfinite(level) else 1.0
        return Gain(column, max(1 - share, _LEAST), 0.0, margin.seeds, is_unstable)
    return Gain(column, 1.0, margin.size if mode == "max" else -margin.size, margin.seeds, is_unstable)


def _has_failed(table: pd.DataFrame, target: Mapping[str, float] | None) -> bool:
    """Return whether a compared run misses the target of its tuning, or diverges if there is none."""
    goal = {name.removeprefix("val_"): value for name, value in (target or {}).items()}
    if not goal or any(name not in table for name in goal):
        return has_diverged(table)
    return math.isnan(judging.cost_to_target(judging.rows_of(table, [*goal, "round"]), goal, "round"))
