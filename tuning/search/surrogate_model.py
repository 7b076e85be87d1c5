"""The surrogate model of an adaptive search: predicts a configuration's score, and its chance not to diverge.

Shapes are those of ``gaussian_process.py``.
"""

from __future__ import annotations

import math

import numpy as np

from .gaussian_process import GaussianProcess, fit

WARP = 0.3  # the offset of the warp, as a share of the median's distance from the best score
FLOOR = 0.1  # and at least this share of ``size_of``, below which noise would be blown up
PRIOR = 0.97  # quantile of the warped scores that is expected far from any trial
MOST = 100  # trials in a model, since its cost grows with their cube
POOR = 1.0  # a warped score beyond which a trial is poor
FEW = 8  # trials, among which none is an outlier
OUTLIER = (
    2.3  # standard deviations above its neighbours, from which a poor trial is on the brink of divergence
)
BRINKS = 2  # such trials at most
STEEP = 4.0  # standard deviations from the middle between a sound and a lost trial to either
BEYOND = 0.05  # the share of a distance that counts, if the learning rate is beyond a lost trial's


def _normal_cdf(x: np.ndarray) -> np.ndarray:
    from scipy.special import ndtr  # imported late, because it takes a while

    return ndtr(x)


def size_of(scores_n: np.ndarray) -> float:
    """Return what differences of scores are measured against: the best one, or their range if that is smaller.

    The loss of a language model has a high floor, so that a hundredth of it is much.
    """
    finite = scores_n[np.isfinite(scores_n)]
    return float(min(abs(finite.min()), np.ptp(finite)))


class ScoreModel:
    """A Gaussian process of the scores of sound trials, and a border between these and the lost ones.

    Scores are warped by log(1 + (score - best) / offset), so that poor ones do not hide differences among good ones.
    A trial is lost if it diverged, or is far worse than its neighbours: no smooth function fits the brink of a cliff.

    Args:
        at_nd: the coordinates of the trials.
        scores_n: less is better; infinite if the trial diverged. Two are finite at least.
        speeds_d: see ``Coordinates``.
        key: the seed of the search for kernels.

    Attributes:
        process: of the warped scores.
        best_nd: the coordinates of the sound trials, in the order of their expected scores.
    """

    def __init__(
        self, at_nd: np.ndarray, scores_n: np.ndarray, speeds_d: np.ndarray, key: tuple[int | str, ...]
    ) -> None:
        is_sound_n = np.isfinite(scores_n)
        kept = np.argsort(scores_n, kind="stable")[: min(MOST, int(is_sound_n.sum()))]
        above = scores_n[kept] - scores_n[kept[0]]
        offset = max(WARP * float(np.median(above)), FLOOR * size_of(scores_n)) or float(above.max())
        warped = np.log1p(above / (offset or 1))
        for brinks in range(BRINKS + 1):
            level = float(np.quantile(warped, PRIOR))
            self.process = fit(at_nd[kept], warped - level, speeds_d, (*key, "scores"))
            excess = np.where(warped > POOR, self.process.leave_one_out_z_scores(), 0)
            if brinks == BRINKS or len(kept) <= FEW or excess.max() < OUTLIER:
                break
            is_sound_n[kept[excess.argmax()]] = False
            kept, warped = np.delete(kept, excess.argmax()), np.delete(warped, excess.argmax())
        self.best_nd = at_nd[kept][np.argsort(self.process.predict(at_nd[kept])[0], kind="stable")]
        self._sound_nd, self._lost_nd, self._has_rate = at_nd[is_sound_n], at_nd[~is_sound_n], speeds_d[0] > 0

    def probability_of_stability(self, at_md: np.ndarray) -> np.ndarray:
        """Return the chance that trials are sound, by the nearest sound and the nearest lost one: [m]."""
        if not len(self._lost_nd):
            return np.ones(len(at_md))
        sound_md, to_sound_m = self._nearest_trials(at_md, self._sound_nd, -1)
        lost_md, to_lost_m = self._nearest_trials(at_md, self._lost_nd, 1)
        apart_m = np.linalg.norm(sound_md - lost_md, axis=1) + 1e-9
        return _normal_cdf(STEEP * (to_lost_m - to_sound_m) / apart_m)

    def _nearest_trials(
        self, at_md: np.ndarray, known_nd: np.ndarray, side: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """The nearest trials and their distances. A trial also speaks for the learning rates on one side of its own."""
        apart_mnd = at_md[:, None] - known_nd
        if self._has_rate:
            apart_mnd[..., 0] *= np.where(side * apart_mnd[..., 0] > 0, BEYOND, 1)
        distance_mn = np.linalg.norm(apart_mnd, axis=-1)
        return known_nd[distance_mn.argmin(1)], distance_mn.min(1)

    def expected_improvement(self, process: GaussianProcess, at_md: np.ndarray, best: float) -> np.ndarray:
        """Return the expected improvement on a warped score, if the trials are sound: [m]."""
        mean_m, spread_m = process.predict(at_md)
        lead_m = (best - mean_m) / spread_m
        density_m = np.exp(-np.square(lead_m) / 2) / math.sqrt(2 * math.pi)
        return spread_m * (lead_m * _normal_cdf(lead_m) + density_m)
