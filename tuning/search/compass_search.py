"""The last part of an open-ended search whose results depend much on the seed: a compass search on several seeds.

The model sees one seed. Near divergence it then finds settings that suit this seed alone, or that only just survive
it. More seeds for the finalists do not mend that, since the finalists are all alike.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import numpy as np

from ..storage.run_records import Run
from ..sweeps.sweep_config import FINALISTS
from .bayesian_optimisation import NEGLIGIBLE, STAGE
from .configuration_vectors import Point
from .neighbouring_configurations import LocalSteps
from .scores import score_trials
from .surrogate_model import size_of

if TYPE_CHECKING:
    from ..sweeps.definition import Key, SweepDefinition

# A search is refined if its finalists' standard deviation over seeds exceeds a share of their mean. Less is needed
# beside a trial that diverged, since the edge of divergence then moves with the seed too.
NOISY = 0.25
NOISY_AT_CLIFF = 0.06
NOISY_PER_DECADE = 0.15  # of the distance from that trial
EXTRA_SEEDS = 6
SEED_OFFSET = 1_000_000  # a study compares on the seeds that follow those of its tuning
MAX_STEPS = 3
MIN_GAIN = 0.1  # the share of the score that a step must gain for another one to follow
PROMOTED = 2  # configurations of each step that get the extra seeds
MAX_CONTENDERS = PROMOTED * (MAX_STEPS + 2)

Trials = Mapping[int, Sequence[Run]]


def needs_refinement(definition: SweepDefinition, trials: Trials, finalists: Sequence[int]) -> bool:
    """Return whether the results of a search's finalists, given with the best first, depend much on the seed."""
    if len(trials) < FINALISTS:
        return False
    scores_fs = _scores_by_seed(definition, trials, finalists)
    if np.isinf(scores_fs).any():
        return bool(np.isfinite(scores_fs).any())
    best_fs = scores_fs[:FINALISTS]
    distance = _make_neighbour_generator(definition, trials).distance_to_divergence(
        trials[finalists[0]][0].values
    )
    share = min(NOISY, NOISY_AT_CLIFF + NOISY_PER_DECADE * distance)
    return bool(math.sqrt(best_fs.var(1, ddof=1).mean()) > share * abs(best_fs.mean()))


class Refinement:
    """Steps from the best configuration to a better neighbour, while that gains much.

    Each neighbour runs with the first seed, the stable ones with the finalists' seeds, and the best two with extra
    seeds. The stages follow from the results without a model, so a search that is resumed repeats them exactly.

    Args:
        definition: the sweep.
        points: the search's configurations, to which it adds.
        finalists: the numbers of the search's finalists, to which it adds.
        earlier: the runs that the search has made before.

    Attributes:
        contenders: the numbers of the configurations that get the extra seeds.
    """

    def __init__(
        self, definition: SweepDefinition, points: list[Point], finalists: list[int], earlier: Sequence[Key]
    ) -> None:
        self._definition = definition
        self._points = points
        self._finalists = finalists
        self.earlier = set(earlier)
        self.contenders: list[int] = []
        self._centres: list[int] = []
        self._neighbours: list[int] = []

    @property
    def extra_runs(self) -> list[Key]:
        """The runs with extra seeds, seed by seed."""
        first = self._definition.seeds[-1] + 1 + SEED_OFFSET
        return [(trial, seed) for seed in range(first, first + EXTRA_SEEDS) for trial in self.contenders]

    def add_stage(self, trials: Trials, order: Sequence[int]) -> bool:
        """Add the next stage, given all runs so far and the trials by rank; return whether there is one."""
        scores = score_trials(trials, self._definition.block, self._definition.mode)
        steps = _make_neighbour_generator(self._definition, trials)
        stable = [trial for trial in order if scores[trial] < math.inf and trial not in self.contenders]
        safe = [trial for trial in stable if steps.is_unlikely_to_diverge(self._points[trial])]
        best = order[0]
        if self._neighbours:
            self._race_neighbours([trial for trial in safe if trial in self._neighbours], trials)
            return True
        if len(self.contenders) >= MAX_CONTENDERS:
            return False
        if stable and (best not in self.contenders or scores[best] == math.inf):
            # Safety is not worth any price: a run may have been lost for another reason than its learning rate.
            limit = scores[stable[0]] + size_of(np.array(scores))
            self._promote_to_finalists([trial for trial in safe if scores[trial] <= limit] or stable)
            return True
        if len(self._centres) == MAX_STEPS or not self._has_last_step_improved(best, trials):
            return False
        self._propose_neighbours(best, steps)
        return True

    def _has_last_step_improved(self, best: int, trials: Trials) -> bool:
        """Return whether the best trial is well ahead of the last step's centre, or no step was made yet."""
        if not self._centres:
            return True
        before, now = _scores_by_seed(self._definition, trials, [self._centres[-1], best]).mean(1).tolist()
        return before > now + MIN_GAIN * abs(now)

    def _propose_neighbours(self, centre: int, steps: LocalSteps) -> None:
        self._centres.append(centre)
        is_wide = self._definition.block.stage_size > STAGE
        for point in filter(self._definition.admits, steps.compass_search_points(self._points[centre])):
            if point not in self._points:
                self._points.append(point)
            trial = self._points.index(point)
            self._neighbours.append(trial)
            if (
                is_wide and steps.is_unlikely_to_diverge(point) and trial not in self._finalists
            ):  # this saves a stage
                self._finalists.append(trial)

    def _race_neighbours(self, ranked: list[int], trials: Trials) -> None:
        if new := [trial for trial in ranked if trial not in self._finalists]:
            self._finalists += new
            return
        self._promote_to_finalists([trial for trial in ranked if self._differs_from_centre(trial, trials)])
        self._neighbours = []

    def _differs_from_centre(self, trial: int, trials: Trials) -> bool:
        """Otherwise rounding could move a field without effect away from its neutral value."""
        own_s, centre_s = _scores_by_seed(self._definition, trials, [trial, self._centres[-1]])
        return not np.allclose(own_s, centre_s, rtol=NEGLIGIBLE, atol=0)

    def _promote_to_finalists(self, ranked: list[int]) -> None:
        self.contenders += ranked[:PROMOTED]
        self._finalists += [trial for trial in ranked[:PROMOTED] if trial not in self._finalists]


def _scores_by_seed(definition: SweepDefinition, trials: Trials, finalists: Sequence[int]) -> np.ndarray:
    """Return the scores of some finalists on each seed that all of them have: [finalists, seeds]."""
    seeds = min(len(trials[trial]) for trial in finalists)
    single = [[run] for trial in finalists for run in trials[trial][:seeds]]
    return np.reshape(
        score_trials(dict(enumerate(single)), definition.block, definition.mode), (len(finalists), -1)
    )


def _make_neighbour_generator(definition: SweepDefinition, trials: Trials) -> LocalSteps:
    points = [runs[0].values for runs in trials.values()]
    return LocalSteps(definition.spaces, points, score_trials(trials, definition.block, definition.mode))
