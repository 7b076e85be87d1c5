"""How much a variant's result would vary if it were tuned again, which a verdict adds to the variance over seeds.

The formula and its constants are empirical. ``tests/system/verdicts`` measures the power and the false alarms that they
give.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Mapping

import numpy as np

from raysim._jobs.study.difference_estimates import Scale
from raysim._report import column_formatting, run_scoring
from raysim._report.paired_statistics import trial_seed_residual_std

from ..search.bayesian_optimisation import AdaptiveSearch
from ..search.scores import score_trials
from ..search.spaces import Listed
from ..search.staged_search import USUAL_TRIALS, as_special_case
from ..storage.run_records import Run, group_by_trial
from ..storage.sweep_metadata import SweepOutline
from ..sweeps.sweep_config import FINALISTS
from ..sweeps.sweep_without_variants import Sweep

MIN_LUCK = 0.0225  # what a search that has settled leaves in each field
ALIKE = 1e-3  # runs of two rules that compute the same differ by rounding, which training amplifies
LUCK_RULE = (
    "The tuning variance of a variant, whose root stands beside its chosen values, is "
    f"f ({MIN_LUCK:g} k)² + s² / 2 + (g k² / 4)², in logarithms of that metric. Here f is its number of "
    "hyper-parameters, s the "
    "residual standard deviation of its three best trials on the seeds that they share, and g the gap from its best to "
    "its third best distinct result, or 0 for a whole grid. If the search has converged, k is 1, and else "
    "max(1, (2 + 8 f) / trials)."
)


def estimate_tuning_relative_sd(
    scores_T: np.ndarray,
    finalists_FS: np.ndarray,
    fields: int,
    has_settled: bool,
    is_whole_grid: bool = False,
) -> float:
    """Return the relative standard deviation of a tuned result, as ``LUCK_RULE`` says; infinite if it is unknown.

    Args:
        scores_T: the result of each trial; less is better, and a trial that diverged has an infinite one.
        finalists_FS: the same for the best trials on each seed; NaN where one did not run.
        fields: the number of tuned fields.
        has_settled: little was left to gain.
        is_whole_grid: every configuration was tried.
    """
    shortage = 1 if has_settled else max(1, (2 + 8 * fields) / len(scores_T))
    variance = fields * (MIN_LUCK * shortage) ** 2 + _trial_seed_interaction_sd(finalists_FS) ** 2 / 2
    if is_whole_grid:
        return math.sqrt(variance)
    finite_n = np.sort(scores_T[np.isfinite(scores_T)])
    if len(finite_n) < FINALISTS:
        return math.inf
    best_n = np.unique(_log_scores(finite_n).round(4))[:FINALISTS]
    return math.sqrt(variance + (np.ptp(best_n) * shortage**2 / 4) ** 2)


def _log_scores(scores: np.ndarray) -> np.ndarray:
    return Scale("min").score(scores)[0]


def _trial_seed_interaction_sd(finalists_FS: np.ndarray) -> float:
    """Where the order of good settings changes from seed to seed, the winner may be a lucky one."""
    stable_FS = finalists_FS[~np.isinf(finalists_FS).any(1) & (np.isfinite(finalists_FS).sum(1) > 1)]
    shared_FS = stable_FS[:, np.isfinite(stable_FS).all(0)]
    return trial_seed_residual_std(_log_scores(shared_FS)) if min(shared_FS.shape) > 1 else 0.0


class TuningVariance:
    """What the trials of some variants say about their winners.

    Args:
        sweeps: by label; each has runs.
    """

    def __init__(self, sweeps: Mapping[str, Sweep]) -> None:
        self._trials = {label: _VariantTrials(sweep) for label, sweep in sweeps.items()}

    def has_settled(self, label: str) -> bool:
        """Return whether little is left to gain for a variant."""
        return self._trials[label].has_settled

    def shortage(self, label: str) -> tuple[int, int] | None:
        """Return the trials of a search that has not converged, and about how many it needs; else None."""
        return self._trials[label].shortage if label in self._trials else None

    def fields(self, label: str) -> list[str]:
        """Return the paths that were tuned."""
        return list(self._trials[label].definition.spaces) if label in self._trials else []

    def luck_by_label(self, column: str = "") -> dict[str, float]:
        """Return each variant's luck. A cost that all its trials share, as that of a fixed length, has none."""
        return {
            label: 0.0 if each.has_fixed_cost(column) else each.luck for label, each in self._trials.items()
        }

    def includes(self, general: str, special: str) -> bool:
        """Return whether a variant's trial with neutral values has the results of another variant's winner."""
        return {general, special} <= self._trials.keys() and self._trials[general].includes(
            self._trials[special]
        )


class _VariantTrials:
    """The trials of one variant."""

    def __init__(self, sweep: Sweep) -> None:
        self.definition = sweep.definition
        self._block = sweep.definition.block
        self._runs = group_by_trial(sweep.runs)
        self._points = [runs[0].values for runs in self._runs.values()]
        self._finalists = [self._runs[trial] for trial in sweep.table()["trial"].tolist()[:FINALISTS]]
        shared = {trial: runs[: self._block.seeds] for trial, runs in self._runs.items()}
        self._scores = score_trials(shared, self._block, self.definition.mode)
        self._is_stuck = run_scoring.has_barely_learnt(self._finalists[0][0].rows, self._block.metric)
        # The model also fits the trials of other searches.
        sampler = None if isinstance(self.definition, SweepOutline) else self.definition.sampler
        self._sampler = sampler or AdaptiveSearch(self.definition.spaces, {}, 0, lambda _: True)

    @functools.cached_property
    def has_settled(self) -> bool:
        """True if little is left to gain, or if the model cannot say since some values exist in Python only."""
        lists = {path: space for path, space in self.definition.spaces.items() if isinstance(space, Listed)}
        is_known = all(space.holds(point[path]) for point in self._points for path, space in lists.items())
        searched = sum(not runs[0].is_refinement for runs in self._runs.values())
        return not is_known or self._sampler.has_settled(
            self._points[:searched], self._scores[:searched], self._is_stuck
        )

    @property
    def shortage(self) -> tuple[int, int] | None:
        """See ``TuningVariance.shortage``."""
        trials = len(self._points)
        needed = USUAL_TRIALS * (1 + len(self.definition.spaces))
        is_short = trials < min(needed, self._sampler.size) and not self.has_settled
        return (trials, needed) if is_short else None

    @functools.cached_property
    def luck(self) -> float:
        """See ``estimate_tuning_relative_sd``; 0 if there was no choice."""
        if self._sampler.size == 1:
            return 0.0
        is_whole_grid = len(self._points) >= self._sampler.size
        # Trials that learn nothing agree, however far they are from the optimum.
        if self._is_stuck and not self.has_settled:
            return math.inf
        seeds = sorted({run.seed for runs in self._finalists for run in runs})
        by_seed = [{run.seed: self._score_run(run) for run in runs} for runs in self._finalists]
        finalists_FS = np.array([[scores.get(seed, math.nan) for seed in seeds] for scores in by_seed])
        fields = sum(space.size > 1 for space in self.definition.spaces.values())
        return estimate_tuning_relative_sd(
            self._scores_to_errors(np.array(self._scores)),
            self._scores_to_errors(finalists_FS),
            fields,
            self.has_settled,
            is_whole_grid,
        )

    def _scores_to_errors(self, scores: np.ndarray) -> np.ndarray:
        """A search scores R² and its like by their negative, whereas a verdict goes by their distance from 1."""
        metric = self._block.metric
        is_negated = (
            Scale.for_metric_column(metric, self.definition.mode).is_share
            and column_formatting.unit(metric) != "fraction"
        )
        return scores + 1 if is_negated and min(self._scores) >= -1 else scores

    def _score_run(self, run: Run) -> float:
        if not math.isfinite(self._column_at_scored_rounds(run, self._block.metric)):
            return math.inf
        return score_trials({run.trial: [run]}, self._block, self.definition.mode)[0]

    def _column_at_scored_rounds(self, run: Run, column: str) -> float:
        rows = run.deciding_rows(self._block.metric, self.definition.mode, self._block.at)
        return run_scoring.finite_column_mean(rows, column)

    def has_fixed_cost(self, column: str) -> bool:
        """Return whether a column is a cost that the chosen values do not affect."""
        if not column_formatting.is_cost_column(column) or run_scoring.parse_metric_target(self._block.at):
            return False
        costs = {self._column_at_scored_rounds(runs[0], column) for runs in self._runs.values()}
        return len(set(filter(math.isfinite, costs))) < 2

    def includes(self, other: _VariantTrials) -> bool:
        """See ``TuningVariance.includes``."""
        if isinstance(self.definition, SweepOutline) or not other.definition.spaces:
            return False
        winner = other._finalists[0]
        point = as_special_case(self.definition, winner[0].values)
        theirs = {run.seed: other._score_run(run) for run in winner}
        ours = [
            run for runs in self._runs.values() for run in runs if run.values == point and run.seed in theirs
        ]
        return bool(ours) and all(
            math.isclose(self._score_run(run), theirs[run.seed], rel_tol=ALIKE) for run in ours
        )
