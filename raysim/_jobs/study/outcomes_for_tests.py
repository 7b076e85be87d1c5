"""Reads what the significance tests need from a study's runs: results, failures and the resolution of metrics."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import fmean

import numpy as np
from pandas import DataFrame

from raysim._jobs.study.difference_estimates import NO_HEADROOM, Headroom, VariantSample
from raysim._report import run_scoring
from raysim._report.column_formatting import is_cost_column, is_cumulative_column, is_loss_column
from raysim._report.run_tables import Runs, all_metric_tables, final_total_or_mean, has_diverged


def read_samples(
    runs: Runs,
    column: str,
    target: dict[str, float] | None,
    last: int,
    headrooms: Mapping[str, Headroom],
    ends_by_chance: bool = True,
) -> dict[str, VariantSample]:
    """Return the sample of each label.

    Args:
        runs: metrics by label, with their seeds in ``attrs``.
        column: the column to compare.
        target: the target up to which costs count.
        last: the number of last evaluations whose mean is a final value.
        headrooms: those of the tuned labels.
        ends_by_chance: the results of a run may decide its length, so that its totals may agree on all seeds by chance.
    """
    target = target if is_cost_column(column) else None
    every = all_metric_tables(runs)
    gap = (
        0.0 if is_cost_column(column) or is_loss_column(column) else _metric_resolution(every, column) / last
    )
    lengths_differ = ends_by_chance and len({table["round"].iloc[-1] for table in every}) > 1
    periods_differ = target is not None and not _have_same_evaluations(every, next(iter(target)))
    samples = {}
    for label, tables in runs.items():
        by_seed = {table.attrs.get("seed", i): table for i, table in enumerate(tables)}
        values = {seed: final_total_or_mean(table, column, target, last) for seed, table in by_seed.items()}
        failed = [seed for seed, table in by_seed.items() if _has_failed(table, column, values[seed], target)]
        sample = VariantSample(values, failed, gap, headrooms.get(label, NO_HEADROOM))
        if target:
            sample = _with_evaluation_granularity(sample, tables, column, target, periods_differ)
        elif is_cumulative_column(column) and lengths_differ:
            rounds = fmean(table["round"].iloc[-1] for table in tables)
            sample = replace(sample, step=sample.mean / max(rounds, 1))
        samples[label] = sample
    return samples


def _has_failed(table: DataFrame, column: str, value: float, target: dict[str, float] | None) -> bool:
    """Tell a run that diverged or missed the target from one that does not measure the column."""
    if math.isfinite(value) or not all(name in table for name in (column, *(target or ()))):
        return False
    if target:
        return math.isnan(final_total_or_mean(table, "round", target))
    return has_diverged(table) or math.isinf(value)


def _metric_resolution(tables: Sequence[DataFrame], column: str) -> float:
    """Return the least distance between two values of all curves, which for an accuracy is about one test example."""
    values_n = np.concatenate([[], *(table[column].to_numpy(float) for table in tables if column in table)])
    values_n = np.unique(values_n[np.isfinite(values_n)])
    gaps_n = np.diff(values_n)
    return min(gaps_n[gaps_n > 1e-6 * np.abs(values_n[1:])].tolist(), default=0.0)


def _have_same_evaluations(tables: Sequence[DataFrame], metric: str) -> bool:
    """Return whether all runs measure a metric in the same rounds, for as long as they last."""
    rounds = {tuple(table["round"][table[metric].notna()]) for table in tables if metric in table}
    every = set().union(*(each[:-1] for each in rounds))
    return all(set(each[:-1]) == {r for r in every if r < each[-1]} for each in rounds if each)


def _with_evaluation_granularity(
    sample: VariantSample,
    tables: Sequence[DataFrame],
    cost: str,
    target: dict[str, float],
    periods_differ: bool,
) -> VariantSample:
    """Add that a target is seen only at an evaluation.

    More seeds do not average that out if rivals are evaluated in other rounds, or if the least gain of tuning may save
    a whole evaluation on every seed. So it counts as doubt about the headroom then.
    """
    steps = []
    shares = [0.0]
    for table, spent in zip(tables, sample.values.values(), strict=True):
        if not spent > 0:
            continue
        rows = run_scoring.table_to_metric_rows(table, [*target, cost])
        steps.append(run_scoring.cost_of_interval_before_target(rows, target, cost))
        if periods_differ:
            shares.append(
                math.log(spent / (spent - run_scoring.cost_to_target_uncertainty(rows, target, cost)))
            )
        if sample.headroom != NO_HEADROOM:
            shares.append(steps[-1] / spent / 2)
    headroom = Headroom(sample.headroom.mean, max(sample.headroom.sd, *shares))
    return replace(sample, step=fmean(steps or [0.0]), headroom=headroom)
