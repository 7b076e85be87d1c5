"""Tables of runs: how one ended, how several compare, and final values over seeds."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

import numpy as np

from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError
from raysim._report import run_scoring
from raysim._report.column_definitions import KNOWN, SUCCESS, find_column_info
from raysim._report.column_formatting import (
    PRIVACY,
    Mode,
    better,
    duration,
    format_data_size,
    format_mean_and_std,
    format_with_unit,
    is_cost_column,
    is_cumulative_column,
    label,
    rate,
)
from raysim._report.cost_to_target import first_index_at_target, in_words
from raysim._report.formatted_table import WrittenTable
from raysim._report.headline_metric import (
    OF_SERVER,
    default_headline_column,
    headline_columns,
    leading_columns,
    notes,
    test_set_columns,
)
from raysim._report.learning_curves import require_numeric_column

if TYPE_CHECKING:
    import pandas as pd
    from rich.console import RenderableType

    from raysim._report.result_protocol import EndedRun

# ---- one run ---------------------------------------------------------------------------------------------------------


def run_summary_table(result: EndedRun) -> RenderableType:
    """Return how a run ended, for rich to print: status, losses, speed, traffic and the run's folder."""
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    table = Table(show_header=False, box=None, pad_edge=False)
    table.add_column(style="dim")
    table.add_column(overflow="fold")
    for name, value in _run_summary_rows(result):
        table.add_row(name, Text(value))
    return Group("", table)


def _run_summary_rows(result: EndedRun) -> list[tuple[str, str]]:
    metrics = result.metrics
    rows = [("status", f"{result.status}: {result.reason}" if result.reason else result.status)]
    if metrics.empty:
        return rows
    done = result.totals
    evaluated = int(metrics["round"].iloc[-1])
    rows.append(("rounds", f"{int(done['round']):,} of {result.simulation.rounds:,}"))
    since = f" (after round {evaluated:,}, the last evaluation)" if evaluated < done["round"] else ""
    for name in dict.fromkeys([*headline_columns([metrics]), *OF_SERVER]):
        if name in metrics:
            final, best, at = final_and_best_value(metrics, name)
            text = f"{format_with_unit(name, final)}, best {format_with_unit(name, best)} after round {at}"
            rows.append(
                (label(name), (text if math.isfinite(best) else format_with_unit(name, final)) + since)
            )
    rows += [("note", note) for note in notes([metrics])]
    for name in [*_evaluation_function_columns(result), *_extra_test_and_attack_columns(result)]:
        rows.append((label(name), format_with_unit(name, float(metrics[name].iloc[-1])) + since))
    updates = float(done["client_updates"])
    if updates > 0 and result.seconds > 0:
        rows.append(("client updates", f"{updates:,.0f}, {rate(updates / result.seconds)} per second"))
    if (tokens := done.get("tokens_seen", 0)) > 0 and result.seconds > 0:
        rows.append(("tokens", f"{tokens:,.0f}, {rate(tokens / result.seconds)} per second"))
    for name in ("bits_up", "bits_down"):
        total = float(done[name])
        each = f", {format_data_size(total / updates)} per client update" if updates else ""
        rows.append((label(name), format_data_size(total) + each))
    spent = [name for name in ("top_bits_up", "top_bits_down", *PRIVACY) if name in metrics]
    rows += [(label(name), format_with_unit(name, float(metrics[name].iloc[-1])) + since) for name in spent]
    rows.append(("wall time", duration(result.seconds)))
    if result.folder is not None:
        rows.append(("folder", str(result.folder)))
        figure = f"{result.folder}/figures/learning_curve.png"
        rows += [("figure", figure)] if "://" in figure or Path(figure).exists() else []
    return rows


def _evaluation_function_columns(result: EndedRun) -> list[str]:
    """Return the numbers of an evaluation function that the other rows lack."""
    if result.simulation.evaluation.function is None:
        return []
    others = {*headline_columns([result.metrics]), *OF_SERVER, *_extra_test_and_attack_columns(result)}
    return [name for name in test_set_columns(result.metrics) if name not in others]


def _extra_test_and_attack_columns(result: EndedRun) -> list[str]:
    """Return one column for each further test set, and the success of attacks."""
    names = [str(name) for name in result.metrics]
    metric = "accuracy" if "accuracy" in names else "loss"
    of_sets = {each.column(metric) for each in result.simulation.evaluation.test_sets}
    return [name for name in names if name in of_sets or find_column_info(name) is KNOWN[SUCCESS]]


def advice(result: EndedRun) -> str:
    """Return advice for a run that did not end well, or "". Lines with commands start with two spaces."""
    kept = f" Everything written so far is kept in {result.folder}." if result.folder else ""
    if result.status == "diverged":
        return (
            "The run diverged: the model or a loss is no longer finite. Try a smaller learning rate, such as a third "
            "of it, fewer local steps, or a gentler server optimiser." + kept
        )
    if result.status == "stopped":
        again = f" Continue with:\n  {command('resume', result.folder)}" if result.folder else ""
        return f"The run was stopped before its last round.{again}"
    skipped = result.metrics["skipped_bits"].max() if "skipped_bits" in result.metrics else 0
    if result.reason and result.totals["bits_up"] == skipped:  # the reason says why the model did not change
        return ""
    name = default_headline_column([result.metrics])
    if (
        name.endswith("loss")
        and name in result.metrics
        and final_and_best_value(result.metrics, name)[2] == 0
    ):
        return f"The {label(name)} never fell below that of the initial model. Try a smaller learning rate."
    return ""


def final_and_best_value(
    metrics: pd.DataFrame, metric: str, mode: Mode | None = None
) -> tuple[float, float, int]:
    """Return a metric's final value, its best value, and the round of the best; NaN if none is finite.

    Args:
        metrics: the run's metrics, one row per evaluated round.
        metric: the column to summarise.
        mode: "min" or "max", whichever is better; None for the metric's own direction.

    Raises:
        ConfigError: the direction is unknown.
    """
    mode = better(metric, mode, HOW)
    values = metrics[metric].to_numpy(np.float64)
    finite = np.flatnonzero(np.isfinite(values))
    if not len(finite):
        return math.nan, math.nan, 0
    best = finite[np.argmax(values[finite]) if mode == "max" else np.argmin(values[finite])]
    final = math.nan if has_diverged(metrics) else float(values[finite[-1]])
    return final, float(values[best]), int(metrics["round"].iloc[best])


def has_diverged(metrics: pd.DataFrame) -> bool:
    """Return whether a run's last loss is not finite."""
    return run_scoring.has_diverged(run_scoring.table_to_metric_rows(metrics.iloc[-1:], ()))


# ---- several runs side by side ---------------------------------------------------------------------------------------

HOW = "--mode max or --mode min (in Python mode='max' or mode='min')"
_COSTS = {
    "round": "rounds",
    "tokens_seen": "tokens",
    "bits_up": "uplink",
    "bits_down": "downlink",
    "seconds": "time",
    "sim_seconds": "simulated time",
    **{name: label(name) for name in PRIVACY},
}
"""Headings of the cost columns."""


def compare_cost_to_target(
    runs: dict[str, pd.DataFrame], metric: str = "loss", mode: Mode | None = None
) -> pd.DataFrame:
    """Return each run's final and best value, and what it spent to reach a target that all of them reach.

    The target is the worst of the runs' best values, without runs that diverged.

    Args:
        runs: metrics by name of run.
        metric: the column to compare.
        mode: "min" or "max", whichever is better; None for the metric's own direction.

    Returns:
        A row per run, with columns final, best, target and, at the first evaluation that reaches the target, round,
        bits_up, bits_down and seconds (NaN if the run never does).

    Raises:
        ConfigError: a run does not have the metric, or no finite value of it; or its direction is not known.
    """
    import pandas as pd

    require_numeric_column(runs, metric)
    mode = better(metric, mode, HOW)
    sound = [table for table in runs.values() if not has_diverged(table)] or list(runs.values())
    best = [final_and_best_value(table, metric, mode)[1] for table in sound]
    best = [value for value in best if math.isfinite(value)]
    if not best:
        raise ConfigError(f"None of these runs has a finite {metric} yet, so there is nothing to compare.")
    target = min(best) if mode == "max" else max(best)
    rows = {name: _comparison_row(table, metric, target, mode) for name, table in runs.items()}
    return pd.DataFrame.from_dict(rows, orient="index")


def _comparison_row(table: pd.DataFrame, metric: str, target: float, mode: Mode) -> dict[str, float]:
    final, best, _ = final_and_best_value(table, metric, mode)
    reached = first_index_at_target(table[metric].to_numpy(np.float64), target, mode)
    costs = [c for c in _COSTS if c in table]
    cost = {c: math.nan if reached is None else float(table[c].iloc[reached]) for c in costs}
    return {"final": final, "best": best, "target": target, **cost}


def comparison_table(table: pd.DataFrame, metric: str, mode: Mode | None = None) -> WrittenTable:
    """Return a comparison with units.

    Args:
        table: the result of ``compare_cost_to_target``.
        metric: the column that was compared.
        mode: "min" or "max", whichever is better; None for the metric's own direction.
    """
    sign = "≥" if better(metric, mode, HOW) == "max" else "≤"
    target = f"{sign} {format_with_unit(metric, float(table['target'].iloc[0]))}"
    costs = [str(c) for c in table.columns if c not in ("final", "best", "target")]
    rows = []
    for name, row in table.to_dict("index").items():
        final = format_with_unit(metric, row["final"]) if math.isfinite(row["final"]) else "diverged"
        missing = "–" if math.isfinite(row["round"]) else "never"  # not every run has every cost
        cost = [format_with_unit(c, row[c]) if math.isfinite(row[c]) else missing for c in costs]
        rows.append((str(name), final, format_with_unit(metric, row["best"]), *cost))
    title = f"{label(metric)}, and what each run spent to reach {target}"
    return WrittenTable(title, ("run", "final", "best", *(_COSTS[c] for c in costs)), tuple(rows))


# ---- final values over seeds -----------------------------------------------------------------------------------------

Runs: TypeAlias = "dict[str, list[pd.DataFrame]]"
"""Metrics by variant, one table per seed."""


def summarise_runs(
    runs: Runs, columns: Sequence[str] = (), target: dict[str, float] | None = None, last: int = 1
) -> pd.DataFrame:
    """Return each variant's final values: the mean over seeds, and the sample standard deviation as ``<column>_sd``.

    A run that diverged has no final value: ``diverged`` counts it, and the means are NaN.

    Args:
        runs: metrics by variant.
        columns: extra columns of the metrics.
        target: a metric and its value. Rounds, bits, times and all other totals are then counted until a run first
            reaches it, with NaN if one never does; ``reached`` is the number of runs that do.
        last: the number of last evaluations whose mean is a final value.

    Returns:
        A row per variant.

    Raises:
        ConfigError: no run has such a column.
    """
    import pandas as pd

    measured = _present_columns(runs, *OF_SERVER)
    timed = _present_columns(runs, "sim_seconds")
    costs = ["bits_up", *timed, "seconds"] if target is None else [*timed, "client_updates", "bits_up"]
    names = [
        *measured,
        *leading_columns(all_metric_tables(runs)),
        *columns,
        *_present_columns(runs, *PRIVACY, "tokens_seen"),
        *costs,
    ]
    names = list(dict.fromkeys(names))
    for name in [*names, *(target or {})]:
        require_column(runs, name)
    rows = {variant: _summarise_seeds(tables, names, target, last) for variant, tables in runs.items()}
    return pd.DataFrame.from_dict(rows, orient="index")


def _present_columns(runs: Runs, *names: str) -> list[str]:
    return [name for name in names if any(name in table for table in all_metric_tables(runs))]


def final_total_or_mean(
    table: pd.DataFrame, name: str, target: dict[str, float] | None, last: int = 1
) -> float:
    """Return a run's total, up to the target if there is one; or the mean of a metric's ``last`` values. Else NaN."""
    rows = run_scoring.table_to_metric_rows(table, [name, *(target or ())])
    if target is not None and is_cost_column(name):
        return run_scoring.cost_to_target(rows, target, name)
    final = run_scoring.column_value_or_nan(rows[-1], name)
    if is_cumulative_column(name) or (math.isinf(final) and not run_scoring.has_diverged(rows)):
        return final  # infinite if a client's own model has diverged
    return run_scoring.score_run(rows, name, "min", {"last": 1 if is_cost_column(name) else last})


def _summarise_seeds(
    tables: list[pd.DataFrame], names: Sequence[str], target: dict[str, float] | None, last: int
) -> dict[str, float]:
    row: dict[str, float] = {"runs": len(tables), "diverged": sum(has_diverged(t) for t in tables)}
    for name in names:
        values = [final_total_or_mean(table, name, target, last) for table in tables]
        row[name] = float(np.mean(values))
        if name != "seconds":  # its spread is the machine's, not the seeds'
            spreads = len(values) > 1 and math.isfinite(row[name])
            row[f"{name}_sd"] = statistics.stdev(values) if spreads else math.nan
    if target is not None:
        row["reached"] = sum(math.isfinite(final_total_or_mean(table, "round", target)) for table in tables)
    return row


def columns_to_print(
    table: pd.DataFrame, tables: Sequence[pd.DataFrame] = (), named: Sequence[str] = ()
) -> list[str]:
    """Return the columns of ``summarise_runs`` to print: first the runs' headlines, and the server's if named."""
    first = headline_columns(tables)
    hidden = {"runs", "diverged", "reached"}
    if first:
        hidden |= set(OF_SERVER) - set(named)
    others = [name for name in map(str, table.columns) if name not in hidden and not name.endswith("_sd")]
    return list(dict.fromkeys([*first, *others]))


def final_values_table(
    table: pd.DataFrame,
    title: str,
    target: dict[str, float] | None = None,
    *,
    of: str = "variant",
    tables: Sequence[pd.DataFrame] = (),
    named: Sequence[str] = (),
) -> WrittenTable:
    """Return final values with units and spreads.

    Args:
        table: the result of ``summarise_runs``.
        title: the first words of the table's title.
        target: the target that ``summarise_runs`` was given.
        of: heading of the first column.
        tables: the metrics of all runs, whose headline leads the table.
        named: columns that the user has named.
    """
    seeds = int(table["runs"].max())
    spread = f"mean ± standard deviation of {seeds} seeds" if seeds > 1 else "one seed"
    until = f"; spent until {in_words(target)}" if target else ""
    names = columns_to_print(table, tables, named)
    rows = [
        (str(variant), *[_format_summary_cell(name, row, name == names[0]) for name in names])
        for variant, row in table.to_dict("index").items()
    ]
    title = f"{title}: final values, {spread}{until}"
    return WrittenTable(title, (of, *map(label, names)), tuple(rows), notes=notes(tables))


def _format_summary_cell(name: str, row: dict[Any, Any], first: bool) -> str:
    """Return mean and spread, or how many runs diverged or reached the target."""
    if row[name] == math.inf and name not in PRIVACY:  # the loss of a client's own model
        return "diverged"
    if first and row["diverged"]:
        return (
            "diverged" if row["diverged"] == row["runs"] else f"{row['diverged']} of {row['runs']} diverged"
        )
    if is_cumulative_column(name) and not math.isfinite(row[name]):
        reached = math.isfinite(row["bits_up"])  # every run has them, while only some have simulated time
        some = row.get("reached", 0)
        return "–" if reached else f"{some} of {row['runs']} seeds" if some else "never"
    sd = float(row.get(f"{name}_sd", math.nan))
    return format_mean_and_std(name, float(row[name]), math.nan if is_cost_column(name) and not sd else sd)


def all_metric_tables(runs: Runs) -> list[pd.DataFrame]:
    """Return the metrics of all variants and seeds."""
    return [table for tables in runs.values() for table in tables]


def require_column(runs: Runs, column: str) -> None:
    """Raise ConfigError unless some run has this column."""
    known = dict.fromkeys(str(c) for table in all_metric_tables(runs) for c in table.columns)
    if column not in known:
        raise ConfigError(f"No run of the study has a column {column!r}. Known: {', '.join(known)}.")
