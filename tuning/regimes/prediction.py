"""Laws of the best settings along an axis, their test, and what they predict.

A law is fitted to all trials near the best of each value, as in Step Law (https://arxiv.org/abs/2503.04715): where
many settings are about as good, the winner alone is mostly chance.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from scipy.special import stdtrit

from raysim.runtime.jobs.runner import current_runner

from ..search.coordinates import is_learning_rate
from ..spaces import Listed, Space
from .axis import LIKE_A_BATCH
from .laws import FEWEST, Law, best_law, fit_law
from .regimes_config import RegimesConfig
from .trials import Point, Trial, regret
from .value_search import Runner

PATIENCE = 3.0  # a run of a test ends after so many times the rounds of the tuned settings
_WIDTHS = (
    2.0  # an interval of a setting covers so many standard deviations of the settings that are near the best
)
_WIDEST_GAP = 0.2  # in logarithms; a trial further below says nothing on where the good learning rates end


class Estimate(NamedTuple):
    """A number with the ends of its interval."""

    value: float
    low: float
    high: float


@dataclass(frozen=True)
class Setting:
    """The law of one field.

    Args:
        space: its space at the first value, which gives its scale and its kind of number.
        law: of the field, or of 1 - x on the scale "complement"; None if the field holds no positive numbers.
        width: standard deviation of the logarithm, over the trials that are near the best.
        last: its best value at the largest value of the axis, which counts if there is no law.
    """

    space: Space
    law: Law | None
    width: float
    last: Any

    def at(self, m: float) -> Any:
        """Return the setting for a value of the axis."""
        return self.last if self.law is None else self._as_value(self.law.at(m))

    def interval(self, m: float) -> tuple[Any, Any]:
        """Return the interval of the best setting, which is known only as well as its neighbours differ."""
        if self.law is None:
            return self.last, self.last
        ends = _widen(self.law.at(m), self.law.interval(m), _WIDTHS * self.width)
        low, high = sorted(map(self._as_value, ends))
        return low, high

    def _as_value(self, y: float) -> Any:
        space = self.space
        if isinstance(space, Listed):
            numbers = [value for value in space.every() if _is_positive(value)]
            return min(numbers, key=lambda value: abs(math.log(value / y)))
        if space.complement:
            return max(0.0, round(1 - float(f"{y:.3g}"), 12))
        if space.step or space.whole:
            multiple = max(1, round(y / (space.step or 1))) * (space.step or 1)
            return round(multiple) if space.whole else multiple
        return float(f"{y:.3g}")


def near_best(ranked: Sequence[Trial], tolerance: float) -> list[Trial]:
    """Return the trials that lose at most a share against the best, which is the first."""
    return [trial for trial in ranked if regret(trial.score, ranked[0].score) <= tolerance]


def fit_settings(
    block: RegimesConfig,
    spaces: Mapping[str, Space],
    tried: Mapping[float, Sequence[Trial]],
    by_mean: bool = False,
) -> dict[str, Setting]:
    """Return a law for each field, from the trials of at least ``FEWEST`` values, each with the best first.

    ``by_mean`` takes the mean of the good settings in place of their middle, as suits the search of releases up to 0.6.
    """
    near = {value: near_best(ranked, block.loss_allowed) for value, ranked in tried.items()}
    settings = {}
    for path, space in spaces.items():
        last = tried[max(tried)][0].point[path]
        is_complement = not isinstance(space, Listed) and space.complement
        numbers = {value: [trial.point[path] for trial in trials] for value, trials in near.items()}
        numbers = {v: [1 - x for x in xs] for v, xs in numbers.items()} if is_complement else numbers
        if not all(_is_positive(x) for xs in numbers.values() for x in xs):
            settings[path] = Setting(space, None, 0.0, last)
            continue
        logs = [np.log(xs) for xs in numbers.values()]
        others = [
            [t.point[path] for t in ranked] if is_learning_rate(path) else [] for ranked in tried.values()
        ]
        centres = [each.mean() for each in logs] if by_mean else map(_middle, logs, others)
        law = _law(block, list(near), list(map(math.exp, centres)))
        settings[path] = Setting(space, law, math.sqrt(np.mean([each.var() for each in logs])), last)
    return settings


def _middle(logs: np.ndarray, rates: Sequence[Any]) -> float:
    """Return the middle of the logarithms of good settings; their mean would follow where the search has dwelt.

    Good learning rates reach halfway down to the next of the ``rates`` that were tried. Above them lies a cliff.
    """
    gaps = [logs.min() - math.log(rate) for rate in rates if _is_positive(rate)]
    gap = min((gap for gap in gaps if gap > 1e-9), default=0.0)
    return (logs.min() - min(gap, _WIDEST_GAP) / 2 + logs.max()) / 2


def _is_positive(value: Any) -> bool:
    return type(value) in (int, float) and value > 0


def _law(block: RegimesConfig, m: Sequence[float], y: Sequence[float], falls: bool = False) -> Law:
    if block.law != "auto" and not falls:
        return fit_law(m, y, block.law, block.level)
    return best_law(m, y, "saturating" if block.axis in LIKE_A_BATCH else "power", block.level, falls)


def _widen(middle: float, ends: tuple[float, float], more: float) -> tuple[float, float]:
    """Add an independent error of the logarithm to both sides of an interval."""
    below, above = (math.hypot(math.log(end / middle), more) for end in ends)
    return middle * math.exp(-below), middle * math.exp(above)


def _loss(by_law: Trial, tuned: Trial) -> float:
    return math.inf if math.isinf(by_law.score) else regret(by_law.score, tuned.score)


class Laws:
    """The laws of one variant. Building them runs their test, on seeds that the search has not used.

    At every value, the settings of the laws run beside the tuned ones. At the largest, so do those of laws that were
    fitted without it.

    Args:
        block: the ``regimes`` block.
        spaces: the tuned fields.
        tried: the trials of more than ``FEWEST`` values that have a result, each with the best first.
        runner: runs further trials.
        seeds: the new seeds.
        tester: runs the settings of the laws once more for the expected cost, if ``runner`` holds examples out.

    Attributes:
        settings: the law of each field, from all values.
        tested: by value, the trials with the settings of the laws and with the tuned ones.
        left_out: the trial at the largest value, with the settings of the laws that have not seen it.
    """

    def __init__(
        self,
        block: RegimesConfig,
        spaces: Mapping[str, Space],
        tried: Mapping[float, Sequence[Trial]],
        runner: Runner,
        seeds: Sequence[int],
        tester: Runner | None = None,
    ) -> None:
        assert len(tried) > FEWEST
        self.block, self._runner, self.largest = block, runner, max(tried)
        by_mean = runner.earlier is not None
        self.settings = fit_settings(block, spaces, tried, by_mean)
        without = fit_settings(
            block, spaces, {value: each for value, each in tried.items() if value != self.largest}, by_mean
        )

        def test(value: float) -> list[Trial]:
            best = tried[value][0]
            points = [self.point(value), best.point]
            points += [self._valid_point(without, value)] if value == self.largest else []
            rounds = min(block.max_rounds, math.ceil(PATIENCE * best.rounds.max()))
            trials = runner.trials(value, points, seeds, rounds)
            return trials + (tester.trials(value, points[:1], seeds, rounds) if tester else trials[:1])

        tests = dict(zip(tried, current_runner().each(test, tried), strict=True))
        self.tested = {value: (trials[0], trials[1]) for value, trials in tests.items()}
        self._expected = {value: trials[-1] for value, trials in tests.items()}
        self.left_out = tests[self.largest][2]

    def _valid_point(self, settings: Mapping[str, Setting], value: float) -> Point:
        """The settings for a value. One that a law has led beyond its field's limits stays where it last was best."""
        point = {path: setting.last for path, setting in settings.items()}
        for path, setting in settings.items():
            if self._runner.admits(value, point | {path: setting.at(value)}):
                point[path] = setting.at(value)
        return point

    def point(self, value: float) -> Point:
        """Return the predicted settings for a value."""
        return self._valid_point(self.settings, value)

    @property
    def left_out_loss(self) -> float:
        """The share by which ``left_out`` is worse than the tuned settings."""
        return _loss(self.left_out, self.tested[self.largest][1])

    @property
    def misfits(self) -> list[float]:
        """The values at which the settings of the laws lose more than twice what the block allows."""
        return [value for value, both in self.tested.items() if _loss(*both) > 2 * self.block.loss_allowed]

    @property
    def hold(self) -> bool:
        """True if ``left_out`` loses no more than the block allows, and one misfit at most may be chance."""
        return self.left_out_loss <= self.block.loss_allowed and len(self.misfits) <= 1

    @property
    def _finite_trials(self) -> dict[float, Trial]:
        return {value: by_law for value, (by_law, _) in self.tested.items() if math.isfinite(by_law.score)}

    def expected_score(self, value: float) -> Estimate:
        """Return the mean cost, or score of the metric, that the predicted settings should have; NaN if unknown."""
        scores = {at: trial.scores for at, trial in self._expected.items() if math.isfinite(trial.score)}
        signs = {sign for each in scores.values() for sign in np.sign(each)}
        if signs not in ({1}, {-1}) or len(scores) < FEWEST:
            return Estimate(math.nan, math.nan, math.nan)
        sign = float(signs.pop())
        found = self._extrapolate({measured: sign * each for measured, each in scores.items()}, value)
        return found if sign > 0 else Estimate(-found.value, -found.high, -found.low)

    def expected_rounds(self, value: float) -> Estimate:
        """Return the mean rounds of a run with the predicted settings."""
        return self._extrapolate(
            {measured: trial.rounds for measured, trial in self._finite_trials.items()}, value
        )

    def _extrapolate(self, measured: Mapping[float, np.ndarray], value: float) -> Estimate:
        """Its interval has three parts: the law's own, the seeds' luck, and the law's miss at the largest value."""
        values, means = list(measured), [float(each.mean()) for each in measured.values()]
        law = _law(self.block, values, means, falls=True)
        # All values share their seeds, so residuals do not show this part.
        by_seed = np.log(list(measured.values())).mean(0)
        quantile = float(stdtrit(len(by_seed) - 1, (1 + self.block.level) / 2))
        luck = quantile * by_seed.std(ddof=1) / math.sqrt(len(by_seed)) if len(by_seed) > 1 else 0.0
        miss = 0.0
        if len(values) > FEWEST:
            shorter = fit_law(values[:-1], means[:-1], law.form, self.block.level, falls=True)
            further = max(0.0, math.log(value / values[-1]) / math.log(values[-1] / values[-2]))
            miss = math.log(shorter.at(values[-1]) / means[-1]) * further
        return Estimate(law.at(value), *_widen(law.at(value), law.interval(value), math.hypot(luck, miss)))
