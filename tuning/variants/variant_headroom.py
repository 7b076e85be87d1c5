"""What tuning could still gain for each variant, in any column; a verdict gives that to the variant that is behind."""

from __future__ import annotations

import functools
import math
from dataclasses import replace

import numpy as np

from raysim._jobs.study.difference_estimates import NO_HEADROOM, Headroom
from raysim._report import column_formatting, run_scoring
from raysim._report.column_formatting import Mode
from raysim._report.tuned_epsilon import metrics_column

from ..results.table import fields_at_edge, summary_table
from ..search.bayesian_optimisation import AdaptiveSearch
from ..search.configuration_vectors import Coordinates
from ..search.headroom import DRAWS, ROUGH, ROUGH_FACTOR, Landscape, log_scores
from ..search.probing import runs_up_to_look
from ..search.scores import has_learnt_nothing, score_trials
from ..search.spaces import Listed, Space
from ..search.staged_search import as_special_case
from ..storage.run_records import Run, group_by_trial
from ..storage.sweep_metadata import SweepOutline
from ..sweeps.sweep_config import FINALISTS
from ..sweeps.sweep_without_variants import Sweep

UNKNOWN = Headroom(math.inf)
UNPROBED_ROUGH = (
    0.05  # without probes, few runs are near each other, and the model explains most of their scatter
)
SHORT_FACTOR = (
    3  # a search that has not converged often ends far from the optimum, which its model underrates
)
ALIKE = 1e-3  # runs of two rules that compute the same differ by rounding, which training amplifies
HEADROOM_RULE = (
    "The headroom of a variant is what the best setting near its good trials gains on the chosen one, in "
    f"{DRAWS} draws from a Gaussian process of the logarithms of all its tuning runs (Matérn 3/2, with an effect for "
    f"each seed). It is multiplied by {ROUGH_FACTOR} if nearby runs scatter by more than {100 * ROUGH:g} %. "
    f"If no probes have followed a search, that limit is {100 * UNPROBED_ROUGH:g} %, and the headroom of one that has "
    f"not converged is multiplied by {SHORT_FACTOR}."
)


class VariantTrials:
    """What the trials of one variant say about its winner.

    Args:
        sweep: it has runs.
        look: only the runs up to its end count; 0 for all.

    Attributes:
        runs: those that count.
        winner: the runs of the best configuration.
        is_listed: all its fields are tuned within lists of values.
    """

    def __init__(self, sweep: Sweep, look: int = 0) -> None:
        self._definition = sweep.definition
        self._outline = sweep.outline
        self._block = sweep.outline.block
        self.runs = sorted(runs_up_to_look(sweep.runs, look), key=lambda run: run.key)
        self._table = summary_table(self.runs, self._outline)
        self.winner = group_by_trial(self.runs)[self._table["trial"].iloc[0]]
        self._is_probed = any(run.is_choice for run in self.runs)
        self._searched = group_by_trial(run for run in self.runs if not run.is_refinement)
        shared = {trial: runs[: self._block.seeds] for trial, runs in self._searched.items()}
        self._scores = score_trials(shared, self._block, self._outline.mode)
        self._is_stuck = has_learnt_nothing(shared, self._scores, self._block)
        self._spaces = {
            path: self._space_of_runs(path, space) for path, space in self._outline.spaces.items()
        }
        self.is_listed = all(isinstance(space, Listed) for space in self._spaces.values())
        # The model also fits the trials of other searches.
        sampler = None if isinstance(self._definition, SweepOutline) else self._definition.sampler
        self._sampler = sampler or AdaptiveSearch(self._spaces, {}, 0, lambda _: True)
        self._headrooms: dict[tuple[str, Mode] | None, Headroom] = {}

    def _space_of_runs(self, path: str, space: Space) -> Space:
        """A folder may describe a list's values in other words than its runs do, if they exist in Python only."""
        values = {repr(run.values[path]): run.values[path] for run in self.runs}.values()
        return (
            Listed(tuple(values))
            if isinstance(space, Listed) and not all(map(space.holds, values))
            else space
        )

    @property
    def fields(self) -> list[str]:
        """The paths that were tuned."""
        return list(self._spaces)

    @functools.cached_property
    def has_settled(self) -> bool:
        """True if the first search had converged."""
        points = [runs[0].values for runs in self._searched.values()]
        return self._sampler.has_settled(points, self._scores, self._is_stuck)

    def headroom(self, column: str = "", mode: Mode | None = "min") -> Headroom:
        """Return the headroom in a column of the compared runs; by default in the metric of the tuning.

        That metric also stands in for one that trials do not measure. A cost that nobody tunes for has no headroom.
        """
        by = None
        column = metrics_column(column)
        has_target = bool(run_scoring.parse_metric_target(self._block.at))
        if column not in ("", self._block.metric, self._block.metric.removeprefix("val_")):
            is_cost = column_formatting.is_cost_column(column)
            if mode is None or (is_cost and not has_target):
                return NO_HEADROOM
            held = column if is_cost or column.startswith(("val_", "train_")) else f"val_{column}"
            if is_cost == has_target and any(held in row for row in self.winner[0].rows[-1:]):
                by = held, mode
        if by not in self._headrooms:
            self._headrooms[by] = self._measure_headroom(by)
        return self._headrooms[by]

    def _measure_headroom(self, by: tuple[str, Mode] | None) -> Headroom:
        if self._sampler.size == 1:
            return NO_HEADROOM
        scores_n = log_scores(self.runs, self._block, self._outline.mode, by)
        stable = {run.trial for run, score in zip(self.runs, scores_n, strict=True) if np.isfinite(score)}
        is_whole_grid = len(self._table) >= self._sampler.size
        if not stable or not (is_whole_grid or (len(stable) >= FINALISTS and not self._is_on_its_way())):
            return UNKNOWN
        landscape = Landscape(self._spaces, self._sampler, self.runs, scores_n)
        mean, sd = landscape.headroom(self.winner[0].values, ROUGH if self._is_probed else UNPROBED_ROUGH)
        factor = 1 if self._is_probed or is_whole_grid or self.has_settled else SHORT_FACTOR
        return Headroom(factor * mean + self._gain_of_another_round(), factor * sd)

    @functools.cached_property
    def _scores_by_round(self) -> dict[int, float]:
        """With ``at: best``, the winner's mean score after each round in which all its runs were evaluated."""
        if self._block.at != "best":
            return {}
        evaluated = [run_scoring.evaluated_rows(run.rows, self._block.metric) for run in self.winner]
        rounds = sorted(set.intersection(*({row["round"] for row in rows} for rows in evaluated)))
        cut = [
            replace(run, rows=[row for row in rows if row["round"] == last], status="finished")
            for last in rounds
            for run, rows in zip(self.winner, evaluated, strict=True)
        ]
        scores = log_scores(cut, self._block, self._outline.mode).reshape(-1, len(self.winner)).mean(1)
        return dict(zip(rounds, scores.tolist(), strict=True))

    def last_row(self) -> run_scoring.Row | None:
        """With ``at: best``, return the row of the winner's first run at whose round the compared runs end.

        After probes that is the best round on average over its seeds, and else the best of that run.
        """
        if not self._scores_by_round or math.isnan(self._table[self._block.metric].iloc[0]):
            return None
        first = self.winner[0]
        if not self._is_probed:
            return first.deciding_rows(self._block.metric, self._outline.mode, "best")[-1]
        best = min(self._scores_by_round, key=self._scores_by_round.__getitem__)
        return next(row for row in first.rows if row["round"] == best)

    def _gain_of_another_round(self) -> float:
        row = self.last_row()
        if row is None:
            return 0.0
        gain = self._scores_by_round.get(row["round"], math.nan) - min(self._scores_by_round.values())
        return gain if math.isfinite(gain) else 0.0

    def _is_on_its_way(self) -> bool:
        """Return whether the optimum may be far from all trials, where no model of them holds."""
        first = Coordinates(self._spaces, []).paths[0]
        is_at_edge = first in fields_at_edge(self._table, self.runs, self._outline)
        return (
            self._is_stuck or (is_at_edge and not isinstance(self._spaces[first], Listed))
        ) and not self.has_settled

    def includes(self, other: VariantTrials) -> bool:
        """Return whether a trial with neutral values has the results of another variant's winner before its looks."""
        if isinstance(self._definition, SweepOutline) or not other.fields:
            return False
        best = other._first_winner
        point = as_special_case(self._definition, best[0].values)
        theirs = {run.seed: other._score_run(run) for run in best}
        ours = [run for run in self.runs if run.values == point and run.seed in theirs]
        return bool(ours) and all(
            math.isclose(self._score_run(run), theirs[run.seed], rel_tol=ALIKE) for run in ours
        )

    @functools.cached_property
    def _first_winner(self) -> list[Run]:
        searched = [run for run in self.runs if not run.stage]
        return group_by_trial(searched)[summary_table(searched, self._outline)["trial"].iloc[0]]

    def _score_run(self, run: Run) -> float:
        return score_trials({run.trial: [run]}, self._block, self._outline.mode)[0]
