"""Which evaluations of a run give the value that a sweep ranks it by, as ``sweep.at`` says.

A value comes from the rounds that were asked for. If the metric was not measured there, the value is missing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from raysim.core.plugin import ConfigError, shown
from raysim.report import targets, units
from raysim.report.columns import known_column
from raysim.stopping import with_rounding

At = str | dict[str, float]
""""last", "best", {"last": N}, a budget such as {"bits_up": 1e9}, or a target such as {"accuracy": 0.9}."""
Row = Mapping[str, Any]

_OF_CLIENTS = re.compile(r"(val_|kind\d+_)?(client|server|own|tuned|unseen)_")

# ---- the forms of `at` ---------------------------------------------------------------------------------------------


def window_of(at: At) -> int | None:
    """Return the number of last evaluations that are averaged; None for another form."""
    return int(at["last"]) if isinstance(at, dict) and "last" in at else None


def budget_of(at: At) -> tuple[str, float] | None:
    """Return the column of a cost and its limit; None for another form."""
    for name, limit in at.items() if isinstance(at, dict) else ():
        column = "round" if name == "rounds" else name
        if units.is_cost(column):
            return column, limit
    return None


def target_of(at: At) -> dict[str, float] | None:
    """Return the metric to reach with its value; None for another form."""
    return at if isinstance(at, dict) and "last" not in at and budget_of(at) is None else None


def picks_round(at: At) -> bool:
    """Return whether the value is that of one round, which may be any."""
    return at == "best" or budget_of(at) is not None


def require_at(at: dict[str, float]) -> None:
    """Refuse a mapping that is no number of evaluations, budget or target."""
    if len(at) == 1 and target_of(at) and units.direction(*at) is None:
        raise ConfigError(
            f"sweep.at is {shown(at)}. Write last, best, {{last: 5}} for the mean of five evaluations, a budget such "
            "as {bits_up: 1e9}, or a target such as {accuracy: 0.9}; only losses, accuracies and usual metrics can be "
            "targets."
        )
    if len(at) != 1 or target_of(at):
        targets.require_target("sweep.at", at)
        return
    [(name, value)] = at.items()
    if name == "last" and not (value >= 1 and float(value).is_integer()):
        raise ConfigError(f"sweep.at.last is a number of evaluations, at least 1, got {shown(value)}.")
    if not 0 < value < math.inf:
        raise ConfigError(
            f"sweep.at.{name} is a budget, which must be finite and above 0, got {shown(value)}."
        )


def budget_in_words(budget: tuple[str, float]) -> str:
    """Format a budget, such as "uplink ≤ 25 kB"."""
    return f"{units.label(budget[0])} ≤ {units.with_unit(*budget)}"


def qualifier(at: At) -> str:
    """Return the words to put before the metric's name."""
    if isinstance(at, str):
        return "final" if at == "last" else "best"
    if budget := budget_of(at):
        return f"within {budget_in_words(budget)}:"
    if window := window_of(at):
        return f"mean of the last {units.count_text(window, 'evaluation')}:"
    return f"at {targets.in_words(at)}:"


def measure_in_words(metric: str, at: At) -> str:
    """Return what runs are ranked by: "final test loss", "uplink at test accuracy ≥ 90 %"."""
    words = qualifier(at)
    return f"{units.label(metric)}, {words[:-1]}" if words.endswith(":") else f"{words} {units.label(metric)}"


# ---- values --------------------------------------------------------------------------------------------------------


def number(row: Row, column: str) -> float:
    """Return a column of a row; NaN if the row lacks it."""
    value = row.get(column)
    return math.nan if value is None else float(value)


def is_of_clients(column: str) -> bool:
    """Return whether a column is measured on each client, which ``evaluation.every`` makes rarer."""
    return _OF_CLIENTS.match(column) is not None and known_column(column) is None


def evaluations(rows: Sequence[Row], metric: str) -> list[Row]:
    """Return the rows after the initial model's in which a metric was due, whether or not it has a value."""
    trained = [row for row in rows if row["round"] > 0]
    if not is_of_clients(metric):
        return trained
    return [row for row in trained if any(is_of_clients(c) and row[c] is not None for c in row)]


def deciding_rows(rows: Sequence[Row], metric: str, mode: str, at: At) -> list[Row]:
    """Return the rows whose mean is a run's value; none if the run has no such rows.

    Args:
        rows: metrics of the run, one mapping for each evaluated round.
        metric: the column to rank by.
        mode: "min" or "max".
        at: see ``At``.
    """
    if budget := budget_of(at):
        return [row for row in evaluations(rows, metric) if number(row, budget[0]) <= with_rounding(*budget)][
            -1:
        ]
    if target := target_of(at):
        [(column, value)] = target.items()
        values = [number(row, column) for row in rows]
        first = targets.first_reached(values, value, units.better(column, None, targets.HOW))
        return [] if first is None else [rows[first]]
    if not rows or (metric.endswith("epsilon") and math.isnan(number(rows[-1], metric))):
        return []  # the guarantee was withdrawn, and earlier values are not the final model's
    if at == "best":
        measured = [row for row in rows if math.isfinite(number(row, metric))]
        best = min if mode == "min" else max
        return measured and [best(measured, key=lambda row: row[metric])]
    window = evaluations(rows, metric)[-(window_of(at) or 1) :]
    return window if window and window[-1] is rows[-1] else [rows[-1]]


def mean_of(rows: Sequence[Row], column: str) -> float:
    """Return the mean of a column; NaN unless there are rows, and all have a finite value."""
    values = [number(row, column) for row in rows]
    return math.fsum(values) / len(values) if values and all(map(math.isfinite, values)) else math.nan


def value_of_run(rows: Sequence[Row], metric: str, mode: str, at: At) -> float:
    """Return the value of a run with these rows; NaN if it is missing or not finite. See ``deciding_rows``."""
    return mean_of(deciding_rows(rows, metric, mode, at), metric)
