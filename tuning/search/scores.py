"""Turns runs into the scores of a search: less is better, and a trial that diverged has an infinite one."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import fmean

from raysim._report import column_formatting, run_scoring

from ..storage.run_records import Run
from ..sweeps.sweep_config import SweepConfig

_LEAST_SHARE = 1e-6


def metric_to_score(column: str, value: float, mode: str) -> float:
    """Return a value as a score. An accuracy's is the error, so a share of it means as much at 99 % as at 90 %."""
    if not math.isfinite(value):
        return math.inf
    return value if mode == "min" else (column_formatting.unit(column) == "fraction") - value


def penalise_missed_targets(scores: Sequence[float], shares: Sequence[float]) -> list[float]:
    """Return scores in which trials that miss a target lie behind all that reach it, the nearest first.

    Args:
        scores: of all trials; those of misses are not read.
        shares: ``judging.progress_towards_target`` of each; 1 if it did not miss.
    """
    reached = [
        score for score, share in zip(scores, shares, strict=True) if share == 1 and math.isfinite(score)
    ]
    worst = max(reached, default=1.0)
    behind = lambda share: worst + (abs(worst) or 1) * (1 / max(share, _LEAST_SHARE) - 1)
    return [score if share == 1 else behind(share) for score, share in zip(scores, shares, strict=True)]


def has_learnt_nothing(trials: Mapping[int, Sequence[Run]], scores: list[float], block: SweepConfig) -> bool:
    """Return whether even the best trial has hardly improved on its initial model."""
    best = list(trials.values())[scores.index(min(scores))][0]
    column = next(iter(run_scoring.parse_metric_target(block.at) or ()), block.metric)
    return run_scoring.has_barely_learnt(best.rows, column)


def score_trials(
    trials: Mapping[int, Sequence[Run]], block: SweepConfig, mode: str, by: tuple[str, str] | None = None
) -> list[float]:
    """Return the score of each configuration, on the seeds that all have. If any of its runs diverged, it has.

    Args:
        trials: the runs of each, in the order of their seeds.
        block: what the sweep ranks by.
        mode: the direction of its metric.
        by: another column with its direction, which is read in the rounds that decide on the metric.
    """
    target, (column, direction) = run_scoring.parse_metric_target(block.at), by or (block.metric, mode)

    def value(run: Run) -> float:
        rows = run.deciding_rows(block.metric, mode, block.at)
        if (
            rows and target and column_formatting.is_cost_column(column)
        ):  # many runs reach a target in the same round
            return run_scoring.cost_to_target(run.rows, target, column, interpolate=True)
        return run_scoring.finite_column_mean(rows, column)

    def is_lost(run: Run) -> bool:
        rows = run.deciding_rows(block.metric, mode, block.at) or run.rows[-1:]
        has_exploded = run_scoring.has_loss_exploded(run.rows, rows, next(iter(target or [block.metric])))
        return has_exploded or run.status_at(block.at) in ("diverged", "failed")

    scores, shares = [], []
    for runs in trials.values():
        is_sound, shared = not any(map(is_lost, runs)), runs[: block.seeds]
        scores.append(metric_to_score(column, fmean(map(value, shared)), direction) if is_sound else math.inf)
        shares.append(
            fmean(run_scoring.progress_towards_target(run.rows, target) for run in shared)
            if is_sound and target
            else 1
        )
    return penalise_missed_targets(scores, shares)
