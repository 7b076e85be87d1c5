"""Tables of a sweep: a row per run, or a row per configuration with the best first."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd

from raysim._experiment.config.list_fields import format_field_value
from raysim._experiment.stop_rules import format_reason_once, why_over
from raysim._experiment.storage.effects_of_field_changes import top_level_field
from raysim._report.column_formatting import (
    PRIVACY,
    duration,
    format_mean_and_std,
    format_with_unit,
    is_cumulative_column,
    label,
)
from raysim._report.cost_to_target import in_words
from raysim._report.formatted_table import WrittenTable
from raysim._report.paired_statistics import equal
from raysim._report.run_scoring import (
    finite_column_mean,
    is_best_or_budget_criterion,
    parse_metric_target,
    search_boundary_side,
)
from raysim._report.tuned_epsilon import OF_ONE_RUN, metrics_column, tuned_column

from ..storage.run_records import closest_value_to_target, group_by_trial, run_report_paths

if TYPE_CHECKING:
    from ..storage.run_records import Run
    from ..storage.sweep_metadata import SweepOutline
    from ..sweeps.definition import SweepDefinition

NO_VALUE = "not measured"
_HUGE = 1e7  # losses above this are too large for their digits to matter
_COMPLETE, _PARTIAL, _STOPPED, _MISSED, _DIVERGED, _FAILED = range(6)


def trials(runs: list[Run], outline: SweepOutline, reasons: Mapping[str, str] | None = None) -> pd.DataFrame:
    """Return a row per run: configuration, seed, values, status, the reason for its end, and its metrics."""
    rows = []
    for run in sorted(runs, key=lambda run: run.key):
        head = {
            "trial": run.trial,
            "seed": run.seed,
            **run.values,
            "status": run.status,
            "rounds_done": run.round,
        }
        value = run.value(outline.block.metric, outline.mode, outline.block.at)
        if reasons:
            head["reason"] = reasons.get(run_report_paths([run])[0], "")
        last = {tuned_column(k): v for k, v in (run.rows[-1] if run.rows else {}).items() if k != "round"}
        head |= {"value": value, **_scored_round_column(run, outline)}
        rows.append(head | last | {"wall_seconds": run.seconds, "error": run.error})
    return _to_parquet_safe_frame(rows, list(outline.spaces))


def has_stop_rules(definition: SweepDefinition) -> bool:
    """Return whether the experiment has stop rules."""
    return bool(definition.base.stop) or any(top_level_field(path) == "stop" for path in definition.spaces)


def stop_reason(definition: SweepDefinition, run: Run) -> str:
    """Return the stop rule that ended a run, in words; "" if none did."""
    if run.status != "finished":
        return ""
    varied = any(path.partition(".")[0] == "stop" for path in definition.spaces)
    return why_over(definition.simulation(run.values, run.seed) if varied else definition.base, run.rows)


def curves(runs: list[Run]) -> pd.DataFrame:
    """Return the metrics of all runs in one table, with the number of the configuration and the seed."""
    parts = [
        {"trial": run.trial, "seed": run.seed, **row}
        for run in sorted(runs, key=lambda r: r.key)
        for row in run.rows
    ]
    return pd.DataFrame(parts).rename(columns=OF_ONE_RUN)


def summary_table(runs: list[Run], outline: SweepOutline, columns: Sequence[str] = ()) -> pd.DataFrame:
    """Return a row per configuration, best first: mean and sample standard deviation of the metric over seeds.

    The latest choice of a search that has probed comes first. Complete configurations follow, then those with seeds
    still to run, those that the scheduler stopped (later ones first), those that diverged or lack the metric with any
    seed, which have no mean, and those that failed. If the metric counts at a target, ``missed`` is the number of seeds
    that never reached it, and the mean is that of the others. Such configurations come before those that diverged, with
    fewer missed seeds first; if all seeds missed it, the nearest come first.

    Args:
        runs: runs of the sweep.
        outline: the sweep.
        columns: more columns of the metrics, beside the sweep's own and the ε of private runs.
    """
    measured = {name for run in runs for row in run.rows[-1:] for name in row}
    more = extra_column_names(outline, columns, measured)
    rows = [_summarise_trial(trial, group, outline, more) for trial, group in group_by_trial(runs).items()]
    rows.sort(key=lambda row: row["_rank"])
    metric = outline.block.metric
    best = [
        row
        for row in rows
        if row["_rank"][:3] == rows[0]["_rank"][:3] and equal(row[metric], rows[0][metric])
    ]
    tied = {row["trial"] for row in best} if len(best) > 1 else set()
    edges = ", ".join(_fields_with_best_at_edge(best, rows, outline))
    for row in rows:
        del row["_rank"]
        row["tied"] = row["trial"] in tied
        row["edge"] = edges if row is rows[0] else ""
    return _to_parquet_safe_frame(rows, list(outline.spaces))


def as_shown(table: pd.DataFrame) -> pd.DataFrame:
    """Return a ``summary_table`` for the user, in which a metric that is an ε has only its name as that of one run."""
    return table.drop(columns=[name + end for name in OF_ONE_RUN for end in ("", "_sd")], errors="ignore")


def trial_sort_key_and_mean(runs: list[Run], outline: SweepOutline) -> tuple[tuple[Any, ...], float, str]:
    """Return a key that sorts a configuration as ``summary_table`` does, its mean, and that mean with its unit."""
    row = _summarise_trial(runs[0].trial, runs, outline, ())
    mean = row[outline.block.metric]
    return row["_rank"], mean, _format_value(outline.block.metric, mean)


def extra_column_names(outline: SweepOutline, columns: Sequence[str], measured: Collection[str]) -> list[str]:
    """Return the extra columns shown beside the metric: those asked for, and the privacy columns in ``measured``."""
    named = [*outline.block.columns, *columns, *(name for name in PRIVACY if name in measured)]
    taken = (tuned_column(outline.block.metric), *outline.spaces)
    return [name for name in dict.fromkeys(map(tuned_column, named)) if name not in taken]


def fields_at_edge(table: pd.DataFrame, runs: list[Run], outline: SweepOutline) -> tuple[str, ...]:
    """Return the fields whose best value in a ``summary_table`` is the smallest or largest that was tried."""
    points = {run.trial: run.values for run in runs}
    best = [table["trial"].iloc[0], *table["trial"][table["tied"]]]
    return _fields_with_best_at_edge([points[trial] for trial in best], list(points.values()), outline)


def _fields_with_best_at_edge(
    best: list[dict[str, Any]], tried: list[dict[str, Any]], outline: SweepOutline
) -> tuple[str, ...]:
    """Return the fields in which the ``best`` configurations have the smallest or largest value of those ``tried``."""
    is_adaptive = outline.block.search == "adaptive"
    return tuple(
        field
        for field in outline.spaces
        if search_boundary_side(
            [point.get(field) for point in best], [point.get(field) for point in tried], is_adaptive
        )
    )


def _counterpart_stats(runs: list[Run], outline: SweepOutline) -> dict[str, float]:
    """Return the mean and standard deviation of the metric on test examples, and for the global model."""
    metric = outline.block.metric
    of_server = metric.replace("client_", "", 1)
    stats: dict[str, float] = {}
    for name in dict.fromkeys([of_server, metric.removeprefix("val_"), of_server.removeprefix("val_")]):
        if name != metric and any(name in row for run in runs for row in run.rows[:1] + run.rows[-1:]):
            stats |= _stats_at_scored_rounds(name, runs, outline)
    return stats


def _stats_at_scored_rounds(name: str, runs: list[Run], outline: SweepOutline) -> dict[str, float]:
    """Return the mean and standard deviation over runs of a column, in the rounds at which each run is scored.

    A cumulative cost, such as bytes sent or ε, is read at the last of these rounds.
    """
    block = outline.block
    deciding = [run.deciding_rows(block.metric, outline.mode, block.at) for run in runs]
    is_cumulative = is_cumulative_column(name) or name in PRIVACY
    column = metrics_column(name)
    values = np.array([finite_column_mean(rows[-1:] if is_cumulative else rows, column) for rows in deciding])
    return {
        name: float(values.mean()),
        f"{name}_sd": float(values.std(ddof=1)) if len(runs) > 1 else math.nan,
    }


def _scored_round_column(run: Run, outline: SweepOutline) -> dict[str, float]:
    """Return the column ``value_round``, the round at which a run is scored; {} unless ``at`` may pick any round."""
    block = outline.block
    if not is_best_or_budget_criterion(block.at):
        return {}
    return {
        "value_round": finite_column_mean(run.deciding_rows(block.metric, outline.mode, block.at), "round")
    }


def _summarise_trial(
    trial: int, runs: list[Run], outline: SweepOutline, more: Sequence[str]
) -> dict[str, Any]:
    """Return the summary row of one configuration over its seeds. The entry ``_rank`` is its sort key."""
    block = outline.block
    target = parse_metric_target(outline.block.at)
    values = np.array([run.value(block.metric, outline.mode, block.at) for run in runs])
    statuses = [run.status_at(block.at) for run in runs]
    counts = {status: statuses.count(status) for status in ("stopped", "diverged", "failed")}
    unstable = counts["diverged"] + counts["failed"]
    finite = values[np.isfinite(values)]
    missed = len(values) - len(finite) if target and not unstable else 0
    counted = finite if missed else values
    has_mean = not unstable and len(counted) > 0
    mean = float(counted.mean()) if has_mean else math.nan
    sd = float(counted.std(ddof=1)) if has_mean and len(counted) > 1 else math.nan
    rounds = min(run.round for run in runs)
    chosen_in = max(run.stage * run.is_choice for run in runs)
    if missed:
        kind = _MISSED
    elif counts["failed"]:
        kind = _FAILED
    elif not math.isfinite(mean):
        kind = _DIVERGED
    elif counts["stopped"]:
        kind = _STOPPED
    else:
        kind = _COMPLETE if chosen_in or len(runs) >= len(outline.seeds) else _PARTIAL
    order = mean if math.isfinite(mean) else float(finite.mean()) if len(finite) else math.inf
    sign = -1 if outline.mode == "max" and math.isfinite(order) else 1
    order *= sign
    if target and missed == len(runs):
        order = float(np.mean([_distance_to_target(run, target) for run in runs]))
    # Means over different seeds or rounds cannot be compared, and the better configurations got more of them.
    extent = {_COMPLETE: len(runs), _STOPPED: rounds}.get(kind, 0)
    # Many runs reach a target in the same round, which would leave an adaptive search without a direction.
    overshoot = _mean_target_overshoot(runs, outline) if block.search == "adaptive" else 0.0
    return {
        "trial": trial,
        **runs[-1].values,
        block.metric: mean,
        f"{block.metric}_sd": sd,
        # If the metric is an ε, it also gets the name under which ``as_shown`` keeps it.
        tuned_column(block.metric): mean,
        f"{tuned_column(block.metric)}_sd": sd,
        **_counterpart_stats(runs, outline),
        **{
            key: value for name in more for key, value in _stats_at_scored_rounds(name, runs, outline).items()
        },
        "runs": len(runs),
        **counts,
        **({"missed": missed} if target else {}),
        **_scored_round_column(runs[0], outline),
        "rounds_done": rounds,
        "wall_seconds": sum(run.seconds for run in runs),
        "_rank": (
            kind,
            unstable + missed / len(runs),
            (-chosen_in, -extent),
            order,
            -overshoot,
            trial,
        ),
    }


def _mean_target_overshoot(runs: list[Run], outline: SweepOutline) -> float:
    """Return by how much the runs exceed the target when they reach it, on average; 0 if there is no target."""
    for column, value in (parse_metric_target(outline.block.at) or {}).items():
        beyond = abs(_stats_at_scored_rounds(column, runs, outline)[column] - value)
        return beyond if math.isfinite(beyond) else 0.0
    return 0.0


def _distance_to_target(run: Run, target: dict[str, float]) -> float:
    """Return the distance between a run's best value and a target; infinite if the run has no finite value."""
    apart = abs(closest_value_to_target(run.rows, target) - next(iter(target.values())))
    return apart if math.isfinite(apart) else math.inf


def _to_parquet_safe_frame(rows: list[dict[str, Any]], fields: list[str]) -> pd.DataFrame:
    """Return rows as a DataFrame fit for Parquet: each varied field is all numbers or all text, and keeps None."""
    table = pd.DataFrame(rows)
    for field in fields if rows else ():
        values = [row[field] for row in rows]
        given = {repr(value): value for value in values if value is not None}
        kinds = {float if type(value) is int else type(value) for value in given.values()}
        if len(kinds) > 1 or len(set(given.values())) < len(
            given
        ):  # 1 (a count) must stay distinct from 1.0 (a share)
            values = [None if value is None else str(value) for value in values]
        table[field] = pd.Series(values, dtype=object if None in values else None)
    return table


# ---- text ------------------------------------------------------------------------------------------------------


def line(run: Run, definition: SweepDefinition, told: set[str] | None = None) -> str:
    """Describe how a run ended: "lr=0.1, seed 0: loss 0.213, 1.2 s"; ``told`` has the reasons of earlier lines."""
    from ..search.spaces import label as words

    who = (words(run.values) or "as it is") + (f", seed {run.seed}" if len(definition.seeds) > 1 else "")
    metric = definition.block.metric
    value = _format_value(metric, run.value(metric, definition.mode, definition.block.at))
    outcome = {
        "finished": _result_text(run, definition.outline, f"{label(metric)} {value}")
        + format_reason_once(stop_reason(definition, run), run.round, set() if told is None else told),
        "stopped": f"stopped after round {run.round}, {label(metric)} {value}",
        "diverged": f"diverged in round {run.round}",
        "failed": "failed",
    }[run.status]
    return f"{who}: {outcome}, {duration(run.seconds)}"


def _result_text(run: Run, outline: SweepOutline, value: str) -> str:
    """Return ``value`` as the result of a finished run, or say that it missed its target or lacks the metric."""
    block = outline.block
    if math.isfinite(run.value(block.metric, outline.mode, block.at)):
        return value
    if target := parse_metric_target(block.at):
        [metric] = target
        closest = format_with_unit(metric, closest_value_to_target(run.rows, target))
        return f"{in_words(target)} not reached, best {closest}"
    return f"{label(block.metric)} {NO_VALUE}"


def table_with_units(table: pd.DataFrame, outline: SweepOutline, columns: Sequence[str] = ()) -> WrittenTable:
    """Return configurations as a table with units.

    Args:
        table: result of ``summary_table``, or its head.
        outline: the sweep.
        columns: the extra columns that ``summary_table`` was given.
    """
    from ..search.spaces import names

    metric = tuned_column(outline.block.metric)
    short = names(list(outline.spaces))
    seeds = max([len(outline.seeds), *table["runs"]])
    spread = f"mean ± standard deviation of {seeds} seeds" if seeds > 1 else "one seed"
    at = outline.block.which
    better = "larger" if outline.mode == "max" else "smaller"
    title = f"{outline.name}: {at} {label(metric)} ({better} is better), {spread}"
    finished = table[(table[["stopped", "diverged", "failed"]] == 0).all(axis=1)]
    if "rounds" not in outline.spaces and len(set(finished["rounds_done"])) > 1:
        title += "; runs ended after different rounds (rounds done: the fewest of its seeds)"
    more = extra_column_names(outline, columns, table.columns)
    rounds = {"rounds_done": "rounds done"}
    if "value_round" in table:
        rounds = {"value_round": "in round" + " (first seed)" * (len(outline.seeds) > 1)} | rounds
    rows = [
        (
            *[format_field_value(row[path]) for path in outline.spaces],
            format_metric_cell(metric, row, seeds),
            *[format_extra_cell(name, row) for name in more],
            *[f"{row[c]:,.0f}" if math.isfinite(row[c]) else "–" for c in rounds],
            duration(row["wall_seconds"]),
        )
        for row in table.to_dict("records")
    ]
    heads = (
        *[short[path] for path in outline.spaces],
        *map(label, [metric, *more]),
        *rounds.values(),
        "time",
    )
    has_best = len(table) > 0 and math.isfinite(table[metric].iloc[0])
    best = [i for i, tied in enumerate(table["tied"]) if tied or not i] if has_best else []
    return WrittenTable(title, heads, tuple(rows), frozenset((i, j) for i in best for j in range(len(heads))))


def _format_value(metric: str, value: float) -> str:
    """Format a value with its unit, abbreviating huge ones."""
    return f"{value:.2e}" if _HUGE <= abs(value) < math.inf else format_with_unit(metric, value)


def format_extra_cell(name: str, row: dict[Any, Any]) -> str:
    """Format an extra column of a ``summary_table`` row with its unit, and its standard deviation if there is one."""
    mean = float(row.get(name, math.nan))
    sd = float(row.get(f"{name}_sd", math.nan))
    return format_mean_and_std(name, mean, sd or math.nan) if math.isfinite(mean) else "–"


def format_metric_cell(metric: str, row: dict[Any, Any], seeds: int) -> str:
    """Format the metric of a ``summary_table`` row as mean ± standard deviation, or say why it has no value."""
    mean = float(row[metric])
    sd = float(row[f"{metric}_sd"])
    for status in ("failed", "diverged"):
        if row[status]:
            return status if row[status] == row["runs"] else f"{row[status]} of {row['runs']} {status}"
    missed = row.get("missed", 0)
    if not math.isfinite(mean):
        return "not reached" if missed else NO_VALUE
    ended = (
        f" ({row['runs'] - missed} of {row['runs']} seeds reached it)"
        if missed
        else " (stopped)"
        if row["stopped"]
        else f" ({row['runs']} of {seeds} seeds)"
        if row["runs"] < seeds
        else ""
    )
    return (
        _format_value(metric, mean) if abs(mean) >= _HUGE else format_mean_and_std(metric, mean, sd)
    ) + ended
