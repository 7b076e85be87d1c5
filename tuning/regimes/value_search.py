"""Tunes several fields at each value of an axis, by the search of tuned studies, starting from the values before."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

import pandas as pd

from raysim.core.plugin import ConfigError
from raysim.privacy.planned import plans_noise
from raysim.report import judging
from raysim.simulation import Simulation
from raysim.spec.fields import field_at, label

from ..earlier.probes import EarlierTrials
from ..field_spaces import read_spaces
from ..search.adaptive import AdaptiveSearch
from ..search.axes import Axis, log_position
from ..search.coordinates import is_learning_rate
from ..search.declared import fields_to_tune, neutral_values
from ..search.scores import with_misses
from ..spaces import Listed, Space
from .regimes_config import RegimesConfig
from .trials import Measure, Point, Trial

Found = list[tuple[float, list[Trial]]]
"""The values that have a result so far, each with its trials, the best first."""

FIRST = 32  # the first value is tried for max_rounds / FIRST rounds at first
MARGIN = 1.5  # runs end after so many times the rounds of the best so far
COLD = 3  # further trials for each field at the first value, which has no neighbour to start from
LEADS = 2  # trials of the value before that are taken along
NEAR = 3.0  # positions, or a factor of 2, that a later value's ranges reach to either side at least


@dataclass(frozen=True)
class Runner:
    """Runs trials of one variant.

    Args:
        make: returns the experiment for a value of the axis, settings, a seed and a number of rounds.
        run_all: returns the metrics of experiments, in order.
        measure: what counts of a run.
        earlier: the experiments with stored runs, if an earlier release began the search with its own search.
    """

    make: Callable[[float, Point, int, int], Simulation]
    run_all: Callable[[Sequence[Simulation]], list[pd.DataFrame]]
    measure: Measure
    earlier: EarlierTrials | None = None

    def trials(self, value: float, points: Sequence[Point], seeds: Sequence[int], rounds: int) -> list[Trial]:
        """Return a trial for each of these settings."""
        experiments = [self.make(value, point, seed, rounds) for point in points for seed in seeds]
        tables, n = self.run_all(experiments), len(seeds)
        return [
            replace(self.measure.trial(p, experiments[i * n], tables[i * n : (i + 1) * n]), limit=rounds)
            for i, p in enumerate(points)
        ]

    def admits(self, value: float, point: Point) -> bool:
        """Return whether settings give a valid experiment."""
        with contextlib.suppress(ConfigError):
            return bool(self.make(value, point, 0, 1))
        return False


def spaces_of(block: RegimesConfig, experiment: Simulation) -> dict[str, Space]:
    """Return the spaces at the first value: those of the block, else those that the experiment's parts declare."""
    over = block.over or {p: how for p, how in fields_to_tune(experiment).items() if p != block.path}
    spaces = read_spaces(experiment, {path: how for path, how in over.items() if how is not None}, None)
    if block.path in spaces or not spaces:
        raise ConfigError(f"regimes.over must name fields other than the axis, {block.path}.")
    return spaces


class ValueSearch:
    """Finds the best settings of one variant, value by value.

    Args:
        block: the ``regimes`` block.
        experiment: the variant's, at the first value.
        spaces: those of the first value.
        runner: runs its trials.
    """

    def __init__(
        self, block: RegimesConfig, experiment: Simulation, spaces: dict[str, Space], runner: Runner
    ) -> None:
        self._block, self._spaces, self._runner = block, spaces, runner
        self._seeds = range(experiment.seed, experiment.seed + block.seeds)
        self._start = {
            path: space.encode_value(field_at(experiment, path)[1]) for path, space in spaces.items()
        }
        self._neutral = neutral_values(experiment, spaces)
        # A run may end early if it cannot win any more. With other costs of a round, a longer one still might.
        same_rounds = all(
            is_learning_rate(p) or p.startswith(("local.optimizer.", "rule.server.")) for p in spaces
        )
        is_fixed = block.target is None or plans_noise(experiment)  # a shorter run would get less noise
        self._ends_early = not is_fixed and (same_rounds or block.cost_column == "rounds")

    def each_value(self, tell: Callable[[float, str], object]) -> Iterator[tuple[float, list[Trial]]]:
        """Yield each value of the axis with its trials, the best first."""
        found: Found = []
        for value in self._block.values:
            ranked = self._search(value, found, lambda line, v=value: tell(v, line))
            found += [(value, ranked)] if math.isfinite(ranked[0].score) else []
            yield value, ranked

    def _search(self, value: float, found: Found, tell: Callable[[str], object]) -> list[Trial]:
        block, measure = self._block, self._runner.measure
        spaces, start = self._around_neighbours(value, found) if found else (self._spaces, self._start)
        is_on = lambda point: all(point[p] != 0 for p, space in spaces.items() if Axis(space).is_logarithmic)
        admits = lambda point: is_on(point) and self._runner.admits(value, point)  # no law has a place for 0
        search = AdaptiveSearch(spaces, start, 0, admits, self._neutral, self._leads(value, found))
        rounds = self._rounds_after(found[-1][1][0]) if found else self._limit(block.max_rounds // FIRST)
        count = block.trial_count if self._runner.earlier else block.trials_for(len(spaces))
        count += 0 if found else COLD * len(spaces)
        ranked = sorted(self._earlier_trials(value), key=measure.rank)
        points = [] if ranked else search.first_stage()
        while ranked or points:
            ranked = sorted(
                [*ranked, *self._runner.trials(value, points[: count - len(ranked)], self._seeds, rounds)],
                key=measure.rank,
            )
            ranked, rounds = self._until_one_arrives(value, ranked, rounds)
            tell(f"{len(ranked)} of {count} trials: {self._describe(ranked[0])}")
            points = self._next_points(search, ranked) if len(ranked) < count else []
            if not points:
                break
        if not ranked:
            self._runner.make(value, start, 0, 1)  # raises the reason
        return ranked

    def _earlier_trials(self, value: float) -> list[Trial]:
        """The trials that an earlier release has run at a value, each with its longest runs."""
        runner, seeds = self._runner, self._seeds
        if runner.earlier is None:
            return []
        make = lambda point, rounds: [runner.make(value, point, seed, rounds) for seed in seeds]
        stored = runner.earlier.find(self._spaces, make, self._block.max_rounds)
        return [trial for point, rounds in stored for trial in runner.trials(value, [point], seeds, rounds)]

    def _next_points(self, search: AdaptiveSearch, ranked: list[Trial]) -> list[Point]:
        measure, best = self._runner.measure, ranked[0]
        scores = with_misses([trial.score for trial in ranked], list(map(measure.share_of_way, ranked)))
        losses = [name for name in best.tables[0] if str(name).endswith("loss")]
        is_stuck = math.isinf(best.score) and judging.is_stuck(
            judging.rows_of(best.tables[0], losses), self._block.metric
        )
        return search.next_stage([trial.point for trial in ranked], scores, is_stuck=is_stuck)

    def _until_one_arrives(self, value: float, ranked: list[Trial], rounds: int) -> tuple[list[Trial], int]:
        """Give the better half twice the rounds, repeatedly; return all trials, and the rounds for further ones.

        If those fail, the trials that were cut short are taken up again.
        """
        is_cut = lambda t: not t.has_diverged and t.limit < self._block.max_rounds
        again = ranked
        while math.isinf(ranked[0].score) and (cut := list(filter(is_cut, ranked))):
            alive = [trial for trial in cut if trial in again] or cut
            rounds, better = self._limit(2 * rounds), alive[: (len(alive) + 1) // 2]
            again = self._runner.trials(value, [trial.point for trial in better], self._seeds, rounds)
            ranked = sorted([*again, *(t for t in ranked if t not in better)], key=self._runner.measure.rank)
        return ranked, self._rounds_after(ranked[0]) if math.isfinite(ranked[0].score) else rounds

    def _limit(self, rounds: int) -> int:
        return min(max(1, rounds), self._block.max_rounds) if self._ends_early else self._block.max_rounds

    def _rounds_after(self, best: Trial) -> int:
        return self._limit(math.ceil(MARGIN * best.rounds.max()) + 1)

    def _around_neighbours(self, value: float, found: Found) -> tuple[dict[str, Space], Point]:
        """Ranges around the best settings of the value before, as wide as if these might grow in proportion."""
        before, (best, *_) = found[-1]
        reach = max(NEAR, log_position(value / before))
        spaces = dict(self._spaces)
        for path, space in self._spaces.items():
            if isinstance(space, Listed):
                continue
            axis = Axis(space)
            low, high = (axis.value(axis.position(best.point[path]) + side * reach) for side in (-1, 1))
            if low < high:
                spaces[path] = replace(space, low=float(low), high=float(high))
        return spaces, best.point

    def _leads(self, value: float, found: Found) -> list[Point]:
        """The best trials of the value before, moved as far as the best settings have moved up to it."""
        if len(found) < 2:
            return []
        (first, earlier), (before, ranked) = found[-3:][0], found[-1]
        further = math.log(value / before) / math.log(before / first)
        axes = {path: Axis(space) for path, space in self._spaces.items() if not isinstance(space, Listed)}
        moved = [dict(trial.point) for trial in ranked[:LEADS] if math.isfinite(trial.score)]
        for path, axis in axes.items():
            step = further * (axis.position(ranked[0].point[path]) - axis.position(earlier[0].point[path]))
            for point in moved:
                point[path] = axis.nearest(axis.position(point[path]) + step, 1)
        return moved

    def _describe(self, best: Trial) -> str:
        if math.isinf(best.score):
            return "none has a result yet"
        return f"best {label(best.point)}, {self._block.describe(self._runner.measure.as_shown(best.score))}"


def fields_at_edge(ranked: list[Trial]) -> dict[str, str]:
    """Return "high" or "low" for each field whose best value is the largest or smallest of several that were tried."""
    sides = {
        path: judging.edge_of([best], [trial.point[path] for trial in ranked], ends_at_zero=True)
        for path, best in ranked[0].point.items()
    }
    return {path: side for path, side in sides.items() if side}
