"""Gives Ray Tune's schedulers each trial's objective once per round, in the rounds in which all trials measure it.

Every result carries all such values so far. So a scheduler also learns those of trials that ended in an earlier call,
or that continue from a checkpoint, and never compares one trial's round with another's.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any

from ray.tune.experiment import Trial
from ray.tune.schedulers import AsyncHyperBandScheduler, MedianStoppingRule, TrialScheduler

from raysim._report.run_scoring import Row, column_value_or_nan, is_of_clients, score_run

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition

WORST = 1e30
"""The objective of a run that diverged, since schedulers compare NaN wrongly."""
JUDGED = "judged"
"""The entry of a result that has [round, objective] of these rounds, as JSON."""

Curves = Collection[Sequence[Row]]
"""The rows of each seed."""


def objective_without_value(definition: SweepDefinition) -> float:
    """Return the objective of a trial without a value."""
    return WORST if definition.mode == "min" else -WORST


def objective(curves: Curves, definition: SweepDefinition) -> float:
    """Return the mean value of a trial's seeds as a finite number."""
    block = definition.block
    values = [score_run(rows, block.metric, definition.mode, block.at) for rows in curves]
    mean = math.fsum(values) / len(values)
    return mean if math.isfinite(mean) else objective_without_value(definition)


def rounds_per_report(period: int, rounds: int, reports: int) -> int:
    """Return the rounds between two results: the smallest multiple of the period that needs at most so many."""
    return period * math.ceil(math.ceil(rounds / period) / reports)


def rows_until(rows: Sequence[Row], round: int) -> list[Row]:
    """Return the rows of a run up to a round."""
    return [row for row in rows if row["round"] <= round]


def common_period(definition: SweepDefinition) -> int:
    """Return the rounds whose multiples are those in which a scheduler can compare all configurations."""
    periods = {(each.evaluate_every, each.evaluation.every or 1) for each in definition.kinds}
    counted = 2 if len(periods) > 1 and is_of_clients(definition.block.metric) else 1
    return math.lcm(*(rounds for pair in periods for rounds in pair[:counted]))


def objective_per_report(curves: Curves, definition: SweepDefinition, until: int) -> list[tuple[int, float]]:
    """Return round and objective of the first measurement from each report on, up to a round.

    A seed that a stop rule has ended counts with its last value.
    """
    metric = definition.block.metric
    period = common_period(definition)
    step = rounds_per_report(period, definition.base.rounds, definition.block.reports)
    measured = [
        {row["round"] for row in rows if not math.isnan(column_value_or_nan(row, metric))} for rows in curves
    ]
    ends = [rows[-1]["round"] for rows in curves]
    judged = []
    report = 0
    for round in sorted(set().union(*measured)):
        is_due = round <= until and round % period == 0 and round // step > report
        if is_due and all(round in rounds or round > end for rounds, end in zip(measured, ends, strict=True)):
            report = round // step
            judged.append((round, objective([rows_until(rows, round) for rows in curves], definition)))
    return judged


def encode_scheduler_values(curves: Curves, definition: SweepDefinition, status: str, round: int) -> str:
    """Return the entry ``JUDGED`` of a trial's result in a round.

    The last round of a finished trial is left out: a stop rule may have ended it where no other trial is measured.
    """
    judged = objective_per_report(curves, definition, round - (status in ("finished", "diverged")))
    return json.dumps(
        [*judged, (round, objective_without_value(definition))] if status == "diverged" else judged
    )


def has_fresh_objective(result: dict[str, Any]) -> bool:
    """Return whether a result has a value that was measured in its own round."""
    return any(round == result["round"] for round, _ in json.loads(result.get(JUDGED, "[]")))


class _ByRound(TrialScheduler):
    """Passes a scheduler of Ray the values of ``objective_per_report`` in place of the results."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._passed: Counter[str] = Counter()

    def _record_without_deciding(self, controller: Any, trial: Any, result: dict[str, Any]) -> None:
        """Record a value, without a decision."""
        raise NotImplementedError

    def _take_unseen_results(self, trial: Any, result: dict[str, Any]) -> list[dict[str, Any]]:
        new = json.loads(result.get(JUDGED, "[]"))[self._passed[trial.trial_id] :]
        self._passed[trial.trial_id] += len(new)
        return [{"round": round, "objective": value} for round, value in new]

    def on_trial_add(self, tune_controller: Any, trial: Any) -> None:
        """Add a trial; in a resumed sweep it may have ended."""
        super().on_trial_add(tune_controller, trial)
        if trial.status == Trial.TERMINATED:
            self.on_trial_complete(tune_controller, trial, trial.last_result)

    def on_trial_result(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> str:
        """Decide whether a trial continues, if it was measured in this round."""
        new = self._take_unseen_results(trial, result)
        now = new.pop() if new and has_fresh_objective(result) else None
        for earlier in new:
            self._record_without_deciding(tune_controller, trial, earlier)
        return self.CONTINUE if now is None else super().on_trial_result(tune_controller, trial, now)

    def on_trial_complete(self, tune_controller: Any, trial: Any, result: dict[str, Any]) -> None:
        """Record the remaining values of a trial."""
        for each in self._take_unseen_results(trial, result):
            self._record_without_deciding(tune_controller, trial, each)


class AshaByRound(_ByRound, AsyncHyperBandScheduler):
    """Ray's asynchronous successive halving."""

    def _record_without_deciding(self, controller: Any, trial: Any, result: dict[str, Any]) -> None:
        AsyncHyperBandScheduler.on_trial_result(self, controller, trial, result)


class MedianByRound(_ByRound, MedianStoppingRule):
    """Ray's median stopping rule."""

    def _record_without_deciding(self, controller: Any, trial: Any, result: dict[str, Any]) -> None:
        MedianStoppingRule.on_trial_complete(self, controller, trial, result)
