"""Scores a run from its rows of metrics, and detects whether it diverged, got stuck or left its budget unspent.

Studies, sweeps, regimes and papers all use this module, so that they agree. The criterion ``at`` (see ``At``) selects
the rounds that give a run's value. If the metric was not measured in them, the value is missing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

from raysim._report import column_formatting
from raysim._report.column_definitions import find_column_info
from raysim._report.cost_to_target import HOW, first_index_at_target

if TYPE_CHECKING:
    from pandas import DataFrame

At = str | dict[str, float]
""""last", "best", {"last": N}, a budget such as {"bits_up": 1e9}, or a target such as {"accuracy": 0.9}."""
Row = Mapping[str, Any]
"""The metrics of one evaluated round."""
Budget = tuple[str, float]
"""The column of a cost, and its limit."""

LEARNT = 0.9  # a run whose loss stays above this share of the initial one may have learnt nothing
EXPLODED = 3.0  # and one whose loss is so many times the initial one is on its way to diverge
_OF_CLIENTS = re.compile(r"(val_|kind\d+_)?(client|server|own|tuned|unseen)_")

# ---- the forms of `at` ---------------------------------------------------------------------------------------------


def averaging_window_size(at: At) -> int | None:
    """Return N if ``at`` is {"last": N}, which averages the last N evaluations; else None."""
    return int(at["last"]) if isinstance(at, dict) and "last" in at else None


def parse_cost_budget(at: At) -> Budget | None:
    """Return the cost's column and its limit if ``at`` is a budget; else None."""
    for name, limit in at.items() if isinstance(at, dict) else ():
        column = "round" if name == "rounds" else name
        if column_formatting.is_cost_column(column):
            return column, limit
    return None


def parse_metric_target(at: At) -> dict[str, float] | None:
    """Return {metric: value to reach} if ``at`` is a target; else None."""
    return at if isinstance(at, dict) and "last" not in at and parse_cost_budget(at) is None else None


def is_best_or_budget_criterion(at: At) -> bool:
    """Return whether ``at`` is "best" or a budget, so that the value comes from one round, not always the last."""
    return at == "best" or parse_cost_budget(at) is not None


def with_rounding(cost: str, limit: float) -> float:
    """Return the largest total that is within a budget: simulated seconds are a sum of rounded numbers."""
    return limit * (1 + 1e-8) if cost == "sim_seconds" else limit


# ---- rows ----------------------------------------------------------------------------------------------------------


def table_to_metric_rows(table: DataFrame, columns: Iterable[str] | None = None) -> list[dict[str, Any]]:
    """Return a table as plain rows without missing values; the loss stays even if it is not finite.

    Args:
        table: metrics of a run.
        columns: those to take besides the round and the loss, as far as it has them; None for all.
    """
    wanted = table.columns if columns is None else dict.fromkeys(("round", "loss", *columns))
    names = [str(name) for name in wanted if name in table]
    is_kept = lambda name, value: name == "loss" or not (isinstance(value, float) and math.isnan(value))
    if columns is None:  # pandas is slow to hand out single columns
        rows = table.to_numpy(dtype=object).tolist()
    else:
        rows = zip(*(table[name].tolist() for name in names), strict=True)
    return [{name: v for name, v in zip(names, row, strict=True) if is_kept(name, v)} for row in rows]


def column_value_or_nan(row: Row, column: str) -> float:
    """Return a column of a row; NaN if the row lacks it."""
    value = row.get(column)
    return math.nan if value is None else float(value)


def is_of_clients(column: str) -> bool:
    """Return whether a column is measured on each client, which ``evaluation.every`` makes rarer."""
    return _OF_CLIENTS.match(column) is not None and find_column_info(column) is None


def evaluated_rows(rows: Sequence[Row], metric: str) -> list[Row]:
    """Return the rows after the initial model's in which a metric was due, whether or not it has a value."""
    trained = [row for row in rows if row["round"] > 0]
    if not is_of_clients(metric):
        return trained
    return [row for row in trained if any(is_of_clients(c) and row[c] is not None for c in row)]


# ---- how a run went ------------------------------------------------------------------------------------------------


def has_diverged(rows: Sequence[Row], at: At = "last", mode: column_formatting.Mode | None = None) -> bool:
    """Return whether a run's last loss is not finite. What happens beyond a budget or a target does not count.

    Args:
        rows: metrics of the run.
        at: see ``At``.
        mode: the direction of the target's metric; None for its default.
    """
    if not rows or "loss" not in rows[-1] or math.isfinite(column_value_or_nan(rows[-1], "loss")):
        return False
    if budget := parse_cost_budget(at):
        return not column_value_or_nan(rows[-1], budget[0]) > with_rounding(*budget)
    target = parse_metric_target(at)
    return target is None or _first_index_reaching_target(rows[:-1], target, mode) is None


def has_barely_learnt(rows: Sequence[Row], metric: str) -> bool:
    """Return whether a run has learnt next to nothing, judged by the loss on the same models and data as ``metric``."""
    prefix = re.match(r"train_|(val_)?(client_(?!updates))?", metric)
    assert prefix is not None
    losses = [loss for row in rows if math.isfinite(loss := column_value_or_nan(row, f"{prefix[0]}loss"))]
    return len(losses) > 1 and losses[-1] > LEARNT * losses[0] > 0


def has_loss_exploded(rows: Sequence[Row], deciding: Sequence[Row], metric: str) -> bool:
    """Return whether a metric is a loss, which in the deciding rows is far above that of the initial model."""
    is_known = metric.endswith("loss") and bool(rows) and rows[0]["round"] == 0
    return (
        is_known
        and finite_column_mean(deciding, metric) > EXPLODED * column_value_or_nan(rows[0], metric) > 0
    )


def progress_towards_target(
    rows: Sequence[Row], target: Mapping[str, float], mode: column_formatting.Mode | None = None
) -> float:
    """Return the fraction of the way from a run's first value to a target; losses are compared in logarithms."""
    if _first_index_reaching_target(rows, target, mode) is not None:
        return 1.0
    [(metric, goal)] = target.items()
    values = [value for row in rows if math.isfinite(value := column_value_or_nan(row, metric))]
    if not values:
        return 0.0
    first, nearest = values[0], min(values, key=lambda value: abs(value - goal))
    if 0 < goal < nearest:
        first, nearest, goal = math.log(first), math.log(nearest), math.log(goal)
    return min((first - nearest) / (first - goal), 1 - 1e-9)


def has_unspent_budget(rows: Sequence[Row], budget: Budget, rounds: int | None = None) -> bool:
    """Return whether a run used up its rounds, although another round of the mean cost was within its budget.

    Args:
        rows: metrics of the run.
        budget: the budget.
        rounds: the limit that the user wrote; None if it is not known.
    """
    cost, limit = budget
    done = rows[-1]["round"]
    if has_diverged(rows) or done < (rounds or 1):  # a stop rule has ended it
        return False
    spent = column_value_or_nan(rows[-1], cost)
    return spent + spent / done <= with_rounding(cost, limit)


def search_boundary_side(
    best: Collection[Any], tried: Collection[Any], ends_at_zero: bool
) -> Literal["low", "high"] | None:
    """Return "low" or "high" if a hyperparameter's best value is at that end of the values tried; else None.

    Null stands for no limit, as with full batches or all clients, so it lies beyond the largest number.

    Args:
        best: the field's values in the configurations that tie for the best result.
        tried: its values in all configurations.
        ends_at_zero: whether the search knows that there is nothing below 0.
    """
    numbers = {value for value in tried if isinstance(value, (int, float)) and not isinstance(value, bool)}
    if len(numbers) < 2 or (ends_at_zero and set(best) == {0}):
        return None
    if set(best) == {min(numbers)}:
        return "low"
    return "high" if set(best) == {max(numbers)} and None not in tried else None


# ---- values --------------------------------------------------------------------------------------------------------


def score_run(rows: Sequence[Row], metric: str, mode: str, at: At) -> float:
    """Return the value of a run with these rows; NaN if it is missing or not finite. See ``deciding_rows``."""
    return finite_column_mean(deciding_rows(rows, metric, mode, at), metric)


def deciding_rows(rows: Sequence[Row], metric: str, mode: str, at: At) -> list[Row]:
    """Return the rows whose mean is a run's value; none if the run has no such rows, or diverged before them.

    Args:
        rows: metrics of the run, one mapping for each evaluated round.
        metric: the column to rank by.
        mode: "min" or "max".
        at: see ``At``.
    """
    if not rows or has_diverged(rows, at):
        return []
    if budget := parse_cost_budget(at):
        within = [
            row
            for row in evaluated_rows(rows, metric)
            if column_value_or_nan(row, budget[0]) <= with_rounding(*budget)
        ]
        return within[-1:]
    if target := parse_metric_target(at):
        first = _first_index_reaching_target(rows, target, None)
        return [] if first is None else [rows[first]]
    if metric.endswith("epsilon") and math.isnan(column_value_or_nan(rows[-1], metric)):
        return []  # the guarantee was withdrawn, and earlier values are not the final model's
    if at == "best":
        return rows_with_best_value(rows, metric, mode)
    window = evaluated_rows(rows, metric)[-(averaging_window_size(at) or 1) :]
    return window if window and window[-1] is rows[-1] else [rows[-1]]


def rows_with_best_value(rows: Sequence[Row], metric: str, mode: str) -> list[Row]:
    """Return the first row with a metric's best value; none if it has no finite value."""
    measured = [row for row in rows if math.isfinite(column_value_or_nan(row, metric))]
    best = min if mode == "min" else max
    return measured and [best(measured, key=lambda row: row[metric])]


def finite_column_mean(rows: Sequence[Row], column: str) -> float:
    """Return the mean of a column; NaN unless there are rows, and all have a finite value."""
    values = [column_value_or_nan(row, column) for row in rows]
    return math.fsum(values) / len(values) if values and all(map(math.isfinite, values)) else math.nan


def cost_to_target(
    rows: Sequence[Row],
    target: Mapping[str, float],
    cost: str,
    mode: column_formatting.Mode | None = None,
    interpolate: bool = False,
) -> float:
    """Return what a run had spent when it first reached a target; NaN if it never did.

    Args:
        rows: metrics of the run.
        target: one metric with its value.
        cost: the cost's column.
        mode: the metric's direction; None for its default.
        interpolate: place the target between the last two evaluations, since scaling laws need smooth costs.
            Metrics that fall to a positive target, such as losses, are interpolated in logarithms.
    """
    first = _first_index_reaching_target(rows, target, mode)
    if first is None:
        return math.nan
    spent = column_value_or_nan(rows[first], cost)
    [(metric, goal)] = target.items()
    before, after = column_value_or_nan(rows[first - 1], metric), column_value_or_nan(rows[first], metric)
    if not (interpolate and first and math.isfinite(before)):
        return spent
    if 0 < after <= goal < before:
        before, after, goal = math.log(before), math.log(after), math.log(goal)
    earlier = column_value_or_nan(rows[first - 1], cost)
    return earlier + (spent - earlier) * (before - goal) / (before - after)


def cost_to_target_uncertainty(rows: Sequence[Row], target: Mapping[str, float], cost: str) -> float:
    """Return by how much ``cost_to_target`` may be too high, as the target may be reached between evaluations."""
    rounds = cost_of_interval_before_target(rows, target, "round")
    return rounds and cost_of_interval_before_target(rows, target, cost) * (rounds - 1) / rounds


def cost_of_interval_before_target(rows: Sequence[Row], target: Mapping[str, float], cost: str) -> float:
    """Return what a run spent between the evaluation that first reached a target and the one before; 0 if none."""
    measured = [row for row in rows if not math.isnan(column_value_or_nan(row, next(iter(target))))]
    first = _first_index_reaching_target(measured, target, None)
    return (
        column_value_or_nan(measured[first], cost) - column_value_or_nan(measured[first - 1], cost)
        if first
        else 0.0
    )


def _first_index_reaching_target(
    rows: Sequence[Row], target: Mapping[str, float], mode: column_formatting.Mode | None
) -> int | None:
    [(metric, value)] = target.items()
    return first_index_at_target(
        [column_value_or_nan(row, metric) for row in rows], value, column_formatting.better(metric, mode, HOW)
    )
