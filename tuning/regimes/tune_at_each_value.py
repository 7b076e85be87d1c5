"""Tunes several fields at each value of an axis, by the search of tuned studies, starting from the values before."""

from __future__ import annotations

import contextlib
import itertools
import json
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import pandas as pd

from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import field_type_and_value, label
from raysim._experiment.simulation import Simulation
from raysim._jobs.runner import current_runner
from raysim._report import run_scoring
from raysim.privacy.noise_calibration import is_noise_set_by_budget

from ..search.bayesian_optimisation import AdaptiveSearch
from ..search.configuration_vectors import is_learning_rate
from ..search.default_ranges import fields_to_tune, neutral_values
from ..search.scores import penalise_missed_targets
from ..search.space_to_axis import Axis, value_to_log_position
from ..search.spaces import Listed, Space
from ..search.typed_spaces import read_spaces
from .concurrent_trials import concurrent_value_groups, stage_size
from .regimes_config import RegimesConfig
from .trial_measurements import Point, Trial, TrialScorer

Found = list[tuple[float, list[Trial]]]
"""The values that have a result so far, each with its trials, the best first."""

FIRST = 32  # the first value is tried for max_rounds / FIRST rounds at first
MARGIN = 1.5  # runs end after so many times the rounds of the best so far
COLD = 3  # further trials for each field at the first value, which has no neighbour to start from
LEADS = 2  # trials of the value before that are taken along
NEAR = 3.0  # positions, or a factor of 2, that a later value's ranges reach to either side at least


@dataclass(frozen=True)
class TrialRunner:
    """Runs trials of one variant.

    Args:
        make: returns the experiment for a value of the axis, settings, a seed and a number of rounds.
        run_all: returns the metrics of experiments, in order.
        measure: what counts of a run.
    """

    make: Callable[[float, Point, int, int], Simulation]
    run_all: Callable[[Sequence[Simulation]], list[pd.DataFrame]]
    measure: TrialScorer

    def trials(self, value: float, points: Sequence[Point], seeds: Sequence[int], rounds: int) -> list[Trial]:
        """Return a trial for each of these settings."""
        experiments = [self.make(value, point, seed, rounds) for point in points for seed in seeds]
        tables = self.run_all(experiments)
        n = len(seeds)
        return [
            replace(self.measure.trial(p, experiments[i * n], tables[i * n : (i + 1) * n]), limit=rounds)
            for i, p in enumerate(points)
        ]

    def admits(self, value: float, point: Point) -> bool:
        """Return whether settings give a valid experiment."""
        with contextlib.suppress(ConfigError):
            return bool(self.make(value, point, 0, 1))
        return False


def initial_search_spaces(block: RegimesConfig, experiment: Simulation) -> dict[str, Space]:
    """Return the spaces at the first value: those of the block, else those that the experiment's parts declare."""
    over = block.over or {path: how for path, how in fields_to_tune(experiment).items() if path != block.path}
    spaces = read_spaces(experiment, {path: how for path, how in over.items() if how is not None}, None)
    if block.path in spaces or not spaces:
        raise ConfigError(f"regimes.over must name hyper-parameters other than the axis, {block.path}.")
    return spaces


class TrialRequest(NamedTuple):
    """Settings that a search asks to have run on all seeds, for at most so many rounds."""

    point: Point
    rounds: int


@dataclass(frozen=True)
class RoundLimit:
    """The rounds that trials may get: up to ``max_rounds``, or exactly those unless they ``may_end_early``."""

    max_rounds: int
    may_end_early: bool

    def clip(self, rounds: int) -> int:
        """Return the nearest number of rounds that is allowed."""
        return min(max(1, rounds), self.max_rounds) if self.may_end_early else self.max_rounds

    def round_cutoff_from_best(self, best: Trial) -> int:
        """Return the rounds after which a trial has clearly lost to another."""
        return self.clip(math.ceil(MARGIN * best.rounds.max()) + 1)


class ValueSearch:
    """Decides on the trials at one value of the axis. Like ``StagedSearch``, it is asked and told, and trains nothing.

    While no trial has a result, it asks for the better half again, with twice the rounds.

    Args:
        block: the ``regimes`` block.
        sampler: proposes settings.
        max_trials: the number of settings to try.
        limit: the rounds that trials may get.
        rounds: those of the first stage.

    Attributes:
        ranked: the trials of all batches that have ended, the best first.
    """

    def __init__(
        self,
        block: RegimesConfig,
        sampler: AdaptiveSearch,
        max_trials: int,
        limit: RoundLimit,
        rounds: int,
    ) -> None:
        self.ranked: list[Trial] = []
        self.block = block
        self._measure = TrialScorer(block)
        self._sampler = sampler
        self._max_trials = max_trials
        self._limit = limit
        self._rounds = rounds
        self._repeated: list[Trial] = []
        self._begin_batch(self._requests_for(sampler.first_stage()[:max_trials]))

    def ask(self, limit: int | None = None) -> list[TrialRequest]:
        """Return the trials that can start now, or the first ``limit`` of them. Each is returned once."""
        requests = self._queue[:limit]
        del self._queue[:limit]
        return requests

    def tell(self, trials: Iterable[Trial]) -> None:
        """Take trials that were asked for, in any order."""
        for trial in trials:
            self._results[_point_key(trial.point)] = trial
        ended = [trial for trial in self._results.values() if trial is not None]
        if ended and len(ended) == len(self._results):
            self._begin_batch(self._requests_for(self._rank_and_propose(ended)))

    @property
    def has_ended(self) -> bool:
        """True if no further trial is needed."""
        return not self._results

    @property
    def is_extending_trials(self) -> bool:
        """True while it repeats trials with more rounds."""
        return bool(self._repeated)

    def describe_progress(self) -> str:
        """Return a line with the number of trials so far, and the best of them."""
        count = f"{len(self.ranked)} of {self._max_trials} trials"
        best = self.ranked[0]
        if math.isinf(best.score):
            return f"{count}: none has a result yet"
        best_result = self.block.describe(self._measure.score_to_display_value(best.score))
        return f"{count}: best {label(best.point)}, {best_result}"

    def _requests_for(self, points: Iterable[Point]) -> list[TrialRequest]:
        return [TrialRequest(point, self._rounds) for point in points]

    def _begin_batch(self, requests: Sequence[TrialRequest]) -> None:
        self._queue = list(requests)
        # The order of the requests breaks ties, so the order of the results does not matter.
        self._results: dict[str, Trial | None] = {_point_key(request.point): None for request in requests}

    def _rank_and_propose(self, batch: list[Trial]) -> list[Point]:
        """Rank a batch that has ended, and return the settings of the next."""
        others = [trial for trial in self.ranked if trial not in self._repeated]
        longest = batch if self._repeated else []
        self.ranked = sorted(batch + others if longest else others + batch, key=self._measure.rank)
        self._repeated = self._choose_trials_to_extend(longest)
        if self._repeated:
            self._rounds = self._limit.clip(2 * self._rounds)
            return [trial.point for trial in self._repeated]
        if math.isfinite(self.ranked[0].score):
            self._rounds = self._limit.round_cutoff_from_best(self.ranked[0])
        room = self._max_trials - len(self.ranked)
        return self._next_points()[:room] if room > 0 else []

    def _choose_trials_to_extend(self, longest: list[Trial]) -> list[Trial]:
        """Return the better half of the trials that were just repeated, or else of all that were cut short."""
        if not math.isinf(self.ranked[0].score):
            return []
        cut = [each for each in self.ranked if not each.has_diverged and each.limit < self._limit.max_rounds]
        candidates = [trial for trial in cut if trial in longest] or cut
        return candidates[: (len(candidates) + 1) // 2]

    def _next_points(self) -> list[Point]:
        measure = self._measure
        ranked = self.ranked
        best = ranked[0]
        scores = penalise_missed_targets(
            [trial.score for trial in ranked], list(map(measure.share_of_way, ranked))
        )
        losses = [name for name in best.tables[0] if str(name).endswith("loss")]
        is_stuck = math.isinf(best.score) and run_scoring.has_barely_learnt(
            run_scoring.table_to_metric_rows(best.tables[0], losses), self.block.metric
        )
        return self._sampler.next_stage([trial.point for trial in ranked], scores, is_stuck=is_stuck)


def _point_key(point: Point) -> str:
    return json.dumps(point, sort_keys=True)


class AxisSearch:
    """Finds the best settings of one variant, value by value.

    Args:
        block: the ``regimes`` block.
        experiment: the variant's, at the first value.
        spaces: those of the first value.
        runner: runs its trials.
    """

    def __init__(
        self, block: RegimesConfig, experiment: Simulation, spaces: dict[str, Space], runner: TrialRunner
    ) -> None:
        self._block = block
        self._spaces = spaces
        self._runner = runner
        self._seeds = range(experiment.seed, experiment.seed + block.seeds)
        self._start = {
            path: space.encode_value(field_type_and_value(experiment, path)[1])
            for path, space in spaces.items()
        }
        self._neutral = neutral_values(experiment, spaces)
        # A run may end early if it cannot win any more. With other costs of a round, a longer one still might.
        same_rounds = all(
            is_learning_rate(p) or p.startswith(("local.optimizer.", "rule.server.")) for p in spaces
        )
        is_fixed = block.target is None or is_noise_set_by_budget(
            experiment
        )  # a shorter run would get less noise
        may_end_early = not is_fixed and (same_rounds or block.cost_column == "rounds")
        self._limit = RoundLimit(block.max_rounds, may_end_early)

    def tune_each_value(
        self, on_stage: Callable[[float, ValueSearch], object]
    ) -> Iterator[tuple[float, list[Trial]]]:
        """Yield each value of the axis with its trials, the best first."""
        found: Found = []

        def tune(value: float) -> list[Trial]:
            search = self.make_value_search(value, found)
            while batch := search.ask():
                search.tell(self._train(value, batch))
                if not search.is_extending_trials:
                    on_stage(value, search)
            return search.ranked

        for wave in concurrent_value_groups(self._block, len(self._spaces)):
            # Results count only once the whole wave has ended, so no trial depends on which value ends first.
            for value, ranked in zip(wave, current_runner().each(tune, wave), strict=True):
                if math.isfinite(ranked[0].score):
                    found.append((value, ranked))
                yield value, ranked

    def make_value_search(self, value: float, found: Found) -> ValueSearch:
        """Return the search at a value, which starts from the results at smaller ones."""
        block = self._block
        count = block.trials_for(len(self._spaces))
        if found:
            spaces, start = self._ranges_around_previous_best(value, found)
            rounds = self._limit.round_cutoff_from_best(found[-1][1][0])
        else:
            spaces = self._spaces
            start = self._start
            rounds = self._limit.clip(block.max_rounds // FIRST)
            count += COLD * len(spaces)

        def admits(point: Point) -> bool:
            # No law has a place for 0.
            is_on = all(point[path] != 0 for path, space in spaces.items() if Axis(space).is_logarithmic)
            return is_on and self._runner.admits(value, point)

        sampler = AdaptiveSearch(
            spaces,
            start,
            seed=0,
            admits=admits,
            neutral=self._neutral,
            leads=self._warm_start_points(value, found),
            at_once=stage_size(block, count),
        )
        search = ValueSearch(
            block,
            sampler,
            max_trials=count,
            limit=self._limit,
            rounds=rounds,
        )
        if search.has_ended:
            self._runner.make(value, start, 0, 1)  # raises the reason
        return search

    def _train(self, value: float, batch: list[TrialRequest]) -> list[Trial]:
        trials = []
        for rounds, requests in itertools.groupby(batch, lambda request: request.rounds):
            trials += self._runner.trials(value, [each.point for each in requests], self._seeds, rounds)
        return trials

    def _ranges_around_previous_best(self, value: float, found: Found) -> tuple[dict[str, Space], Point]:
        """Ranges around the best settings of the value before, as wide as if these might grow in proportion."""
        before, (best, *_) = found[-1]
        reach = max(NEAR, value_to_log_position(value / before))
        spaces = dict(self._spaces)
        for path, space in self._spaces.items():
            if isinstance(space, Listed):
                continue
            axis = Axis(space)
            low, high = (axis.value(axis.position(best.point[path]) + side * reach) for side in (-1, 1))
            if low < high:
                spaces[path] = replace(space, low=float(low), high=float(high))
        return spaces, best.point

    def _warm_start_points(self, value: float, found: Found) -> list[Point]:
        """The best trials of the value before, moved as far as the best settings have moved up to it."""
        if len(found) < 2:
            return []
        first, earlier = found[-3:][0]
        before, ranked = found[-1]
        further = math.log(value / before) / math.log(before / first)
        axes = {path: Axis(space) for path, space in self._spaces.items() if not isinstance(space, Listed)}
        moved = [dict(trial.point) for trial in ranked[:LEADS] if math.isfinite(trial.score)]
        for path, axis in axes.items():
            step = further * (axis.position(ranked[0].point[path]) - axis.position(earlier[0].point[path]))
            for point in moved:
                point[path] = axis.nearest(axis.position(point[path]) + step, 1)
        return moved


def fields_at_edge(ranked: list[Trial]) -> dict[str, str]:
    """Return "high" or "low" for each field whose best value is the largest or smallest of several that were tried."""
    sides = {
        path: run_scoring.search_boundary_side(
            [best], [trial.point[path] for trial in ranked], ends_at_zero=True
        )
        for path, best in ranked[0].point.items()
    }
    return {path: side for path, side in sides.items() if side}
