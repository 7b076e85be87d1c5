"""What a search could still gain, by the Gaussian process of all its runs.

The headroom of a configuration is what the best one near the good trials gains on it. It is measured in functions that
are drawn from the posterior, so it falls as runs are added. ``tests/system/verdicts`` counts the right and the false
winners that follow from it.

Scores are logarithms, of which less is better. Shapes: n runs, m candidates, d coordinates, k drawn functions.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence

import numpy as np

from raysim._jobs.study.difference_estimates import FAILURE, Headroom, Scale
from raysim._report import column_formatting
from raysim._report.column_formatting import Mode

from ..storage.run_records import Run
from ..sweeps.sweep_config import SweepConfig
from .bayesian_optimisation import NEGLIGIBLE, AdaptiveSearch
from .configuration_vectors import Coordinates, Point
from .gaussian_process import fit, normal_draws
from .scores import score_trials
from .spaces import Space

DRAWS = 200
MOST_RUNS = 400  # in a model, since its cost grows with their cube
GOOD = 0.2  # the quantile of the scores that stands for a good run
POOR = 0.9  # and the one that is expected far from any trial
DOUBT = 0.15  # a poor configuration scatters by this share of its distance from the good ones
REACH = (
    0.03,
    0.06,
    0.12,
    0.25,
    0.5,
)  # decades from good trials; the last only explores, and is no part of the headroom
NEAR = 0.2  # decades within which runs tell how rough the landscape is
ROUGH = 0.12  # their scatter, from which no smooth model holds, as beside divergence
ROUGH_FACTOR = 5  # by which the headroom is then multiplied


def log_scores(
    runs: Sequence[Run], block: SweepConfig, mode: Mode, by: tuple[str, Mode] | None = None
) -> np.ndarray:
    """Return the runs' scores on the scale of a verdict, and infinity for those that diverged: [n].

    See ``score_trials`` for the arguments.
    """
    scores_n = np.array(score_trials({i: [run] for i, run in enumerate(runs)}, block, mode, by))
    is_finite_n = np.isfinite(scores_n)
    if not is_finite_n.any():
        return scores_n
    column, direction = by or (block.metric, mode)
    is_negated_share = (
        Scale.for_metric_column(column, direction).is_share and column_formatting.unit(column) != "fraction"
    )
    errors = scores_n[is_finite_n] + (is_negated_share and scores_n.min() >= -1)
    # Poor runs must not decide the scale, as they would if they had another sign than the good ones.
    good = np.quantile(errors, GOOD)
    if good < 0:
        scores_n[is_finite_n] = -np.log(-np.minimum(errors, good / FAILURE))
    else:
        scores_n[is_finite_n] = Scale("min").score(np.minimum(errors, FAILURE * good or math.inf))[0]
    return scores_n


class Landscape:
    """The expected score of the configurations near a search's good trials.

    Args:
        spaces: by field; one has several values at least.
        sampler: the search, which rounds configurations.
        runs: its runs.
        scores_n: their ``log_scores``; one is finite at least.
    """

    def __init__(
        self, spaces: Mapping[str, Space], sampler: AdaptiveSearch, runs: Sequence[Run], scores_n: np.ndarray
    ) -> None:
        self._sampler = sampler
        self._key = (runs[0].seed, len(runs), "landscape")
        self._tried = {_name(run.values): run.values for run in runs}
        self._coordinates = Coordinates(spaces, list(self._tried.values()))
        self._fit(runs, scores_n)
        points = {**self._tried}
        self._unclaimed: set[str] = set()
        for point, reach in self._points_near_good_trials():
            if reach == REACH[-1] and _name(point) not in points:
                self._unclaimed.add(_name(point))
            points.setdefault(_name(point), point)
        self._names = list(points)
        self._points = list(points.values())
        self._at_md = self._coordinates.encode_points(self._points)
        self._mean_m, spread_m = self._process.predict(self._at_md)
        self._deviations_km = self._process.draw_deviations(self._at_md, DRAWS, self._key)
        # Of two configurations that do alike, the better known is taken, and the one with more neutral values.
        neutral_m = np.array([sum(p[path] == v for path, v in sampler.neutral.items()) for p in self._points])
        self._cost_m = self._mean_m + spread_m / 2 - NEGLIGIBLE * min(1, self._scale) * neutral_m

    def _fit(self, runs: Sequence[Run], scores_n: np.ndarray) -> None:
        good = float(np.quantile(scores_n[np.isfinite(scores_n)], GOOD))
        capped_n = np.minimum(scores_n, good + math.log(FAILURE))
        _, trial_n = np.unique([_name(run.values) for run in runs], return_inverse=True)
        typical_n = (np.bincount(trial_n, capped_n) / np.bincount(trial_n))[trial_n]
        kept = np.argsort(typical_n, kind="stable")[:MOST_RUNS]
        level = float(np.quantile(capped_n[kept], POOR))
        self._scale = max(level - good, good - capped_n.min(), 0.02)
        self._at_nd = self._coordinates.encode_points([runs[i].values for i in kept])
        self._seeds_n = np.array([runs[i].seed for i in kept])
        self._values_n = capped_n[kept] - level
        doubts_n = np.square(DOUBT * (typical_n[kept] - good).clip(0) / self._scale)
        speeds_d = self._coordinates.speeds_d
        self._process = fit(self._at_nd, self._values_n, speeds_d, self._key, self._seeds_n, doubts_n)
        self._fitted_n = self._process.predict(self._at_nd)[0]

    def _points_near_good_trials(self) -> Iterator[tuple[Point, float]]:
        """Yield configurations, each with about its distance. They follow the valley of the kernel."""
        d = self._at_nd.shape[1]
        count = 60 * min(d, 6) + 20
        ranked_nd = self._at_nd[np.argsort(self._fitted_n, kind="stable")]
        shares_m = np.arange(count) * 0.618034 % 1
        centres_md = ranked_nd[(np.square(shares_m) * len(ranked_nd) / 2).astype(int)]
        shape_dd = np.linalg.inv(self._process.map_dd)
        shape_dd = (shape_dd / np.linalg.norm(shape_dd[0])).clip(-2, 2)
        reach_m = np.resize(REACH, count)
        moves_md = normal_draws((*self._key, "moves"), count, d) * reach_m[:, None] @ shape_dd
        points = self._sampler.round_to_points(self._coordinates, centres_md + moves_md, 1 + (reach_m < 0.1))
        for i in range(0, count, 7) if self._sampler.neutral else ():
            points[i] = points[i] | self._sampler.neutral
        return zip(points, reach_m.tolist(), strict=True)

    def choose(self, allowed: Callable[[Point], bool]) -> Point | None:
        """Return the best of the allowed configurations; None if there is none."""
        return self._first(self._cost_m, allowed)

    def _first(self, order_m: np.ndarray, allowed: Callable[[Point], bool]) -> Point | None:
        return next(filter(allowed, (self._points[i] for i in np.argsort(order_m, kind="stable"))), None)

    def plausible_optima(self, count: int, draw: int, admits: Callable[[Point], bool]) -> list[Point]:
        """Return the best configuration, and others that are the best of a drawn function; ``count`` in all.

        The functions stray twice as far as the posterior says, which explores more. ``draw`` numbers the calls.
        """
        orders = [
            self._cost_m,
            *(self._mean_m + 2 * self._deviations_km[(draw * count + i) % DRAWS] for i in range(1, count)),
        ]
        found: list[Point] = []
        for order_m in orders:
            if point := self._first(order_m, lambda point: point not in found and admits(point)):
                found.append(point)
        return found

    def headroom(self, chosen: Point, rough: float = ROUGH) -> Headroom:
        """Return what the best configuration near the good trials gains on one that was tried."""
        own = self._names.index(_name(chosen))
        is_claimed_m = np.array([name not in self._unclaimed for name in self._names])
        functions_km = self._mean_m + self._deviations_km
        gains_k = functions_km[:, own] - functions_km[:, is_claimed_m].min(1)
        if self._scatter_near(self._at_md[own]) > rough:
            gains_k *= ROUGH_FACTOR
        return Headroom(float(gains_k.mean()), float(gains_k.std()))

    def _scatter_near(self, at_d: np.ndarray) -> float:
        """Return the standard deviation of the runs near some coordinates, beyond the model and their seeds."""
        is_near_n = np.abs(self._at_nd - at_d).max(1) <= NEAR
        _, groups, sizes = np.unique(self._seeds_n[is_near_n], return_inverse=True, return_counts=True)
        residuals = (self._values_n - self._fitted_n)[is_near_n]
        residuals -= (np.bincount(groups, residuals) / sizes)[groups]
        freedom = len(residuals) - len(sizes)
        return math.sqrt(residuals @ residuals / freedom) if freedom else 0.0


def _name(point: Point) -> str:
    return json.dumps(point, sort_keys=True)
