"""The stages of an open-ended search after its finalists' runs. They come in looks, each of which ends with a choice.

A search sees one seed, so it may end in a dip that other seeds lack, or at a learning rate that only just survives. The
first look therefore begins with a second search, on another seed and from another side. Every look then probes the
plausible optima on new seeds. Its last stage is one run of the chosen configuration, by which the folder records it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import numpy as np

from ..storage.run_records import Run, group_by_trial
from ..sweeps.sweep_config import most_points
from .bayesian_optimisation import TOLERANCE
from .configuration_vectors import Point
from .headroom import Landscape, log_scores
from .scores import has_learnt_nothing, score_trials

if TYPE_CHECKING:
    from ..sweeps.definition import Key, SweepDefinition

PROBE_STAGES = (0, 1, 4, 8)  # in all, after each number of looks
STAGE_SEEDS = 3
SEED_OFFSET = 2_000_000  # a study compares on the seeds that follow those of its tuning

Wanted = list[tuple[Point, int]]
"""Configurations, each with a seed."""


def count_probes(definition: SweepDefinition, looks: int) -> int:
    """Return the most runs of so many looks, without the second search."""
    return PROBE_STAGES[looks] * STAGE_SEEDS * _probes_per_seed(definition) + looks


def _probes_per_seed(definition: SweepDefinition) -> int:
    return int(min(1 + 2 * definition.free_fields, definition.size))


def count_looks(runs: Sequence[Run]) -> int:
    """Return the looks that some runs have begun."""
    last = max(runs, key=lambda run: run.stage, default=None)
    return sum(run.is_choice for run in runs) + bool(last and last.stage and not last.is_choice)


def runs_up_to_look(runs: Sequence[Run], look: int) -> list[Run]:
    """Return the runs that a search had at the end of a look; all of them if it has not ended that look."""
    ends = sorted(run.stage for run in runs if run.is_choice)
    return [run for run in runs if not 0 < look <= len(ends) or run.stage <= ends[look - 1]]


class Probing:
    """Decides on these stages. Stored ones are taken as they are.

    Args:
        definition: the sweep.
        points: the search's configurations, to which it adds.
        winner: the best of the finalists.
        stored: the runs in the sweep's folder, by stage.

    Attributes:
        searched: the number of configurations before these stages.
        stage_by_run: the runs so far, each with the number of its stage.
        choices: the numbers of the stages that have ended a look.
    """

    def __init__(
        self, definition: SweepDefinition, points: list[Point], winner: Point, stored: Mapping[int, list[Run]]
    ) -> None:
        assert definition.sampler is not None
        self._definition = definition
        self._sampler = definition.sampler
        self._points = points
        self._winner = winner
        self._stored = stored
        first = definition.seeds[-1] + 1 + SEED_OFFSET
        self._search_seeds = range(first, first + definition.block.seeds)
        self.searched = len(points)
        self.stage_by_run: dict[Key, int] = {}
        self.choices: list[int] = []

    @property
    def _stages(self) -> int:
        return max(self.stage_by_run.values(), default=0)

    @property
    def look(self) -> int:
        """The number of the look to which the latest stage belongs; 0 if there is none."""
        return len(self.choices) + (self._stages not in (0, *self.choices))

    def rewind(self, look: int) -> None:
        """Forget all stages after a look."""
        del self.choices[look:]
        self.stage_by_run = {
            key: stage for key, stage in self.stage_by_run.items() if stage <= self.choices[-1]
        }
        del self._points[max(self.searched, *(trial + 1 for trial, _ in self.stage_by_run)) :]
        self._stored = {}

    def add_stage(self, runs: Sequence[Run], looks: tuple[int, int]) -> bool:
        """Add the next stage, given all runs so far and the least and the most looks; return whether there is one."""
        number = self._stages + 1
        stored = sorted(self._stored.get(number, ()), key=lambda run: run.key)
        wanted = [({path: run.values[path] for path in self._winner}, run.seed) for run in stored]
        is_choice = any(run.is_choice for run in stored)
        may_be_unfinished = stored and stored[0].stage and not (is_choice or number + 1 in self._stored)
        if may_be_unfinished or (not stored and self._goes_on(runs, *looks)):
            proposed, ends_look = self._propose(runs)
            if all(each in proposed for each in wanted):  # another machine may round in another way
                wanted = proposed
                is_choice = ends_look
        for point, _ in wanted:
            if point not in self._points:
                self._points.append(point)
        keys = sorted((seed, self._points.index(point)) for point, seed in wanted)
        self.stage_by_run |= {(trial, seed): number for seed, trial in keys}
        self.choices += [number] * is_choice
        return bool(wanted)

    def _goes_on(self, runs: Sequence[Run], least: int, most: int) -> bool:
        ended = len(self.choices)
        if ended >= most or self._definition.size == 1:
            return False
        if ended < least or self.look > ended:
            return True
        landscape = self._fit_landscape(runs)
        chosen = max(runs, key=lambda run: run.stage).values if ended else self._winner
        return landscape is not None and landscape.headroom(chosen).mean > TOLERANCE

    def _fit_landscape(self, runs: Sequence[Run]) -> Landscape | None:
        definition = self._definition
        scores_n = log_scores(runs, definition.block, definition.mode)
        return (
            Landscape(definition.spaces, self._sampler, runs, scores_n)
            if np.isfinite(scores_n).any()
            else None
        )

    def _propose(self, runs: Sequence[Run]) -> tuple[Wanted, bool]:
        """Return the runs of the next stage, and whether it ends a look."""
        next_seed = max(self._search_seeds.stop, *(run.seed + 1 for run in runs))
        if next_seed == self._search_seeds.stop and (points := self._search_again(runs)):
            return [(point, seed) for point in points for seed in self._search_seeds], False
        landscape = self._fit_landscape(runs)
        if landscape is None:
            return [(self._winner, next_seed)], True
        probed = {stage for (_, seed), stage in self.stage_by_run.items() if seed >= self._search_seeds.stop}
        if len(probed) - len(self.choices) >= PROBE_STAGES[len(self.choices) + 1]:
            return [(self._choose(landscape, runs), next_seed)], True
        count = _probes_per_seed(self._definition)
        return [
            (point, next_seed + i)
            for i in range(STAGE_SEEDS)
            for point in landscape.plausible_optima(count, i, self._definition.admits)
        ], False

    def _search_again(self, runs: Sequence[Run]) -> list[Point]:
        """Return the next configurations of the second search, which knows only its own runs."""
        block = self._definition.block
        sampler = self._sampler.restarted_beyond(self._winner)
        own = sorted(
            (run for run in runs if run.seed in self._search_seeds),
            key=lambda run: self.stage_by_run[run.key],
        )
        trials = {run.trial: [each for each in own if each.trial == run.trial] for run in own}
        left = most_points(block, self._definition.spaces) - len(trials)
        if not trials:
            return sampler.first_stage()[:left]
        points = [self._points[trial] for trial in trials]
        scores = score_trials(trials, block, self._definition.mode)
        is_stuck = has_learnt_nothing(trials, scores, block)
        if sampler.has_settled(points, scores, is_stuck):
            return []
        return sampler.next_stage(points, scores, min(left, sampler.at_once), is_stuck)

    def _choose(self, landscape: Landscape, runs: Sequence[Run]) -> Point:
        """Return the best configuration that has a value on all its seeds."""
        block = self._definition.block
        sound = [
            self._points[trial]
            for trial, own in group_by_trial(runs).items()
            if all(math.isfinite(run.value(block.metric, self._definition.mode, block.at)) for run in own)
        ]
        return landscape.choose(sound.__contains__) or self._winner
