"""What a search measures of a run: the cost of a target, or a metric at a budget."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pandas as pd

from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation
from raysim._report import column_formatting, run_scoring
from raysim._report.run_tables import has_diverged

from .learning_rate_search import HOW, Goal
from .regimes_config import RegimesConfig

Point = dict[str, Any]


@dataclass(frozen=True, eq=False)
class Trial:
    """Settings at one value of the axis, with a run for each seed.

    Args:
        point: the settings by field.
        rounds: the rounds until the target, interpolated, or those of the whole run; infinite without a result.
        scores: the costs; at a budget, the metric so that less is better. Infinite without a result.
        tables: the metrics.
        limit: the rounds that its runs were given.
    """

    point: Point
    rounds: np.ndarray
    scores: np.ndarray
    tables: list[pd.DataFrame]
    limit: float = math.inf

    @property
    def score(self) -> float:
        """The mean over the seeds."""
        return float(self.scores.mean())

    @property
    def has_diverged(self) -> bool:
        """True if a seed diverged before it had a result."""
        return any(has_diverged(t) and math.isinf(r) for t, r in zip(self.tables, self.rounds, strict=True))


def regret(score: float, best: float) -> float:
    """Return by which share a score is worse than another; negative if it is better."""
    if math.isinf(best) or score == best:
        return 0.0 if score == best else -1.0
    return (score - best) / abs(best) if best else math.copysign(math.inf, score)


class TrialScorer:
    """Turns runs into trials.

    Args:
        block: the ``regimes`` block.
    """

    def __init__(self, block: RegimesConfig) -> None:
        self._block = block
        self._rises = column_formatting.better(block.metric, block.mode, HOW) == "max"
        self._is_share = self._rises and column_formatting.unit(block.metric) == "fraction"
        self.goal = None if block.target is None else Goal(block.metric, block.target, block.mode)

    def trial(self, point: Point, experiment: Simulation, tables: Sequence[pd.DataFrame]) -> Trial:
        """Return the trial of an experiment's runs."""
        if self.goal is None:
            scores = np.array([self._metric_to_score(self._last(table)) for table in tables])
            rounds = np.where(np.isfinite(scores), [table["round"].iloc[-1] for table in tables], math.inf)
        else:
            rounds = np.array([self.goal.rounds(table) for table in tables])
            scores = np.array(
                [self._cost_to_target(r, t, experiment) for r, t in zip(rounds, tables, strict=True)]
            )
        return Trial(point, rounds, scores, list(tables))

    def rank(self, trial: Trial) -> tuple[int, float]:
        """Return a key that sorts the best first. Of those that miss the target, the nearer is the better."""
        if math.isfinite(trial.score):
            return 0, trial.score
        if trial.has_diverged or self.goal is None:
            return 2, 0.0
        ends = np.mean([self.goal.falling(table)[0][-1] for table in trial.tables])
        return (1, float(ends)) if math.isfinite(ends) else (2, 0.0)

    def is_short_of_target(self, trial: Trial) -> bool:
        """Return whether a trial has missed the target without diverging."""
        return self.rank(trial)[0] == 1

    def share_of_way(self, trial: Trial) -> float:
        """Return the mean ``progress_towards_target`` of a trial that missed the target, and was stable; else 1."""
        goal = self.goal
        if goal is None or math.isfinite(trial.score) or trial.has_diverged:
            return 1.0
        runs = [run_scoring.table_to_metric_rows(table, [goal.metric]) for table in trial.tables]
        if any(run_scoring.has_loss_exploded(rows, rows[-1:], goal.metric) for rows in runs):
            return 1.0
        return float(
            np.mean(
                [
                    run_scoring.progress_towards_target(rows, {goal.metric: goal.target}, goal.mode)
                    for rows in runs
                ]
            )
        )

    def score_to_display_value(self, score: float) -> float:
        """Return a score as the cost, or as the value of the metric."""
        if self.goal is not None or not self._rises:
            return score
        return self._is_share - score

    def _metric_to_score(self, value: float) -> float:
        """For an accuracy it is the error, so that a share of it means as much at 99 % as at 90 %."""
        return self.score_to_display_value(value) if math.isfinite(value) else math.inf

    def _last(self, table: pd.DataFrame) -> float:
        metric = self._block.metric
        if not has_diverged(table):
            _require_column(table, metric)
        return run_scoring.score_run(run_scoring.table_to_metric_rows(table, [metric]), metric, "min", "last")

    def _cost_to_target(self, rounds: float, table: pd.DataFrame, experiment: Simulation) -> float:
        column = self._block.cost_column
        if math.isinf(rounds) or column == "rounds":
            return rounds
        if column == "iterations":
            return rounds * (experiment.local.steps or math.nan)
        assert self.goal is not None
        _require_column(table, column)
        return self.goal.cost(table, column)


def _require_column(table: pd.DataFrame, name: str) -> None:
    if name not in table:
        raise ConfigError(
            f"The metrics have no column {name!r}. Known: {', '.join(map(str, table.columns))}."
        )
