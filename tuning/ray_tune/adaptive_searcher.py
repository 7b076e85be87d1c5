"""The adaptive search as a searcher for the user's own ``Tuner``."""

from __future__ import annotations

import math
import statistics
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ray import cloudpickle
from ray.tune.result import DEFAULT_METRIC

from raysim._core.plugin import ConfigError, shown

from ..search.bayesian_optimisation import STAGE, AdaptiveSearch, trial_limit
from ..search.configuration_vectors import Point
from ..search.scores import metric_to_score
from .batch_searcher import StageSearcher
from .param_space import ParamSpace

EXPLODED = 1e4  # a score that is so many times the usual size counts as diverged
RESTART_SECONDS = 60.0
"""How long a restored search waits for a report of its unfinished trials. Tune may drop them without telling it."""


@dataclass
class _Candidate:
    """A configuration, and its score once its trial has ended."""

    point: Point
    score: float | None = None


class AdaptiveSearcher(StageSearcher):
    """raysim's adaptive search for any trainable of Ray Tune: ``tune.TuneConfig(search_alg=AdaptiveSearcher())``.

    It searches the domains of the tuner's ``param_space``, and never leaves them. With ``num_samples=-1`` it ends when
    little is left to gain. A trial counts with its last result; one that fails or reports NaN counts as diverged.

    It takes ``uniform``, ``loguniform``, ``randint``, ``lograndint``, their ``q`` forms and ``choice``, also nested.
    Values are rounded to a few digits, so the very end of a range may not be tried. A hyper-parameter named ``lr``,
    ``learning_rate`` or ``*_lr`` is expected to diverge above some value. Unlike a sweep, it repeats no trial with
    further seeds. Limits on concurrent trials change its speed, but not its values. It continues after
    ``Tuner.restore``; if no unfinished trial reports within a minute, the next stage begins without their results.

    Args:
        metric: the reported value to optimise; by default that of the ``TuneConfig``.
        mode: "min" or "max"; by default that of the ``TuneConfig``.
        points_to_evaluate: configurations to try first, nested like ``param_space``.
        seed: seed of the draws.
        at_once: the trials of a stage, which can run side by side. The first stage may have more.

    Raises:
        ConfigError: an argument is invalid.
    """

    def __init__(
        self,
        metric: str | None = None,
        mode: str | None = None,
        points_to_evaluate: Sequence[dict[str, Any]] | None = None,
        seed: int = 0,
        at_once: int = STAGE,
    ) -> None:
        if not isinstance(metric, str | None):
            raise ConfigError(
                f"metric must be the name of one reported value, got {shown(metric)}. The space goes into the "
                "tuner's param_space."
            )
        if mode not in (None, "min", "max"):
            raise ConfigError(f"mode must be min or max, got {shown(mode)}.")
        for name, value, least in (("seed", seed, 0), ("at_once", at_once, 1)):
            if not hasattr(value, "__index__") or value < least:
                raise ConfigError(f"{name} must be a whole number of at least {least}, got {shown(value)}.")
        super().__init__(metric, mode)
        self._first_configs = list(points_to_evaluate or ())
        self._seed = int(seed)
        self._at_once = int(at_once)
        self._space: ParamSpace | None = None
        self._is_open_ended = False
        self._candidates: list[_Candidate] = []
        self._by_trial: dict[str, _Candidate] = {}
        self._unfinished: set[str] = set()
        self._silent: set[str] = (
            set()
        )  # the trials that were unfinished at a restart, until one of them reports
        self._deadline = math.inf

    def set_search_properties(
        self, metric: str | None, mode: str | None, config: dict[str, Any], **spec: Any
    ) -> bool:
        """Take the tuner's metric, mode and ``param_space``.

        Raises:
            ConfigError: there is no mode, or the search cannot use the space.
        """
        self._metric = self._metric or metric or DEFAULT_METRIC
        self._mode = self._mode or mode
        if self._mode is None:
            raise ConfigError(
                "AdaptiveSearcher needs a metric and a mode: tune.TuneConfig(metric='loss', mode='min')."
            )
        space = ParamSpace(config, self._first_configs)
        if self._candidates and space.spaces != self._require_space().spaces:
            raise ConfigError("This AdaptiveSearcher has searched another param_space. Make a new one.")
        self._space = space
        self._is_open_ended = spec.get("num_samples") in (-1, sys.maxsize)
        # Trials that an earlier tuner has left unfinished will never report to this one.
        self._queue = [each for each in self._candidates if each.score is None]
        self._unfinished.clear()
        return True

    def on_trial_result(self, trial_id: str, result: dict[str, Any]) -> None:
        """Note that a trial is running."""
        if trial_id in self._silent:
            self._silent.clear()

    def on_trial_complete(
        self, trial_id: str, result: dict[str, Any] | None = None, error: bool = False
    ) -> None:
        """Take the last result of a trial."""
        result = result or {}
        self.on_trial_result(trial_id, result)
        self._unfinished.discard(trial_id)
        if trial_id in self._by_trial:
            self._by_trial[trial_id].score = self._metric_to_score(result.get(self.metric), error)

    def add_evaluated_point(
        self,
        parameters: dict[str, Any],
        value: float,
        error: bool = False,
        pruned: bool = False,
        intermediate_values: list[float] | None = None,
    ) -> None:
        """Learn from a trial that ran elsewhere. Call ``set_search_properties`` first."""
        point = self._require_space().config_to_point(parameters)
        self._candidates.append(_Candidate(point, self._metric_to_score(value, error)))

    def restore(self, checkpoint_path: str) -> None:
        """Read what ``save`` wrote."""
        state = cloudpickle.loads(Path(checkpoint_path).read_bytes())
        vars(self).update(state, _max_concurrent=self._max_concurrent)
        self._silent = set(self._unfinished)
        self._deadline = time.monotonic() + RESTART_SECONDS

    def _metric_to_score(self, value: Any, has_failed: bool) -> float:
        if has_failed or value is None:
            return math.inf
        return metric_to_score(self.metric, float(value), self.mode)

    def _require_space(self) -> ParamSpace:
        if self._space is None:
            raise ConfigError(
                "AdaptiveSearcher has no space yet. Give the tuner a param_space, or call set_search_properties."
            )
        return self._space

    def _count_unfinished(self) -> int:
        if time.monotonic() >= self._deadline:
            self._unfinished -= self._silent
        return len(self._unfinished)

    def _start_trial(self, trial_id: str, entry: _Candidate) -> dict[str, Any]:
        self._by_trial[trial_id] = entry
        self._unfinished.add(trial_id)
        return self._require_space().point_to_config(entry.point)

    def _next_stage(self) -> list[_Candidate]:
        stage = [_Candidate(point) for point in self._next_points()]
        self._candidates += stage
        return stage

    def _next_points(self) -> list[Point]:
        space = self._require_space()
        given = [space.config_to_point(config) for config in self._first_configs]
        start = given[0] if given else {}
        search = AdaptiveSearch(
            space.spaces, start, self._seed, space.holds, leads=given, at_once=self._at_once
        )
        points = [each.point for each in self._candidates if each.score is not None]
        scores = _set_huge_scores_to_inf([each.score for each in self._candidates if each.score is not None])
        # Restored trials that have been silent for long may still run. A middling score keeps the search off them.
        silent = [each.point for each in self._candidates if each.score is None]
        scores += [statistics.median_low(scores or [math.inf])] * len(silent)
        points += silent
        first = given + [point for point in search.first_stage() if point not in given]
        if untried := [point for point in first if point not in points]:
            return untried
        if not self._is_open_ended:
            return search.next_stage(points, scores, self._at_once)
        fields = sum(each.size > 1 for each in space.spaces.values())
        capacity = trial_limit(fields, self._at_once) - len(points)
        if capacity <= 0 or search.has_settled(points, scores):
            return []
        return search.next_stage(points, scores, min(capacity, self._at_once))


def _set_huge_scores_to_inf(scores: list[float]) -> list[float]:
    """Return scores in which huge ones are infinite. A loss of 1e20 would hide all other differences from the model."""
    finite = [score for score in scores if score < math.inf] or [0.0]
    usual = max(abs(min(finite)), abs(statistics.median_low(finite)))
    return [math.inf if score > EXPLODED * usual > 0 else score for score in scores]
