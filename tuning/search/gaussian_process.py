"""A Gaussian process for up to a few hundred runs, whose kernel may lie along a diagonal valley.

The kernel is Matérn's, of coordinates that are sheared and scaled. Few trials say little about the shear, the lengths
and the noise, so these have priors. Trials on one seed get the order 5/2, which proposes well. Runs on several seeds
get an effect for each seed and the order 3/2, since a smoother kernel is too sure of the height of a narrow optimum.

Book: Rasmussen, Williams, Gaussian Processes for Machine Learning, 2006, chapters 2, 4 and 5.

Shapes: n trials, m candidates, d coordinates, k kernels.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

from raysim._core import streams

LENGTH = 0.8  # the usual length of the first coordinate, in decades
OTHER_LENGTH = 1.0  # and of the others, along the valley
SHEAR = 0.8  # how far a second learning rate usually takes the place of the first
NOISE = 0.003  # the usual variance of the noise, as a share of the signal's
SEED_EFFECT = 0.015  # and that of the effect of a seed
_SPREAD_OF_LENGTH, _SPREAD_OF_SHEAR, _SPREAD_OF_NOISE = 0.45, 0.4, 2.0  # of the priors, which are normal
_STEPS = (1.0, 0.6, 0.35)  # of the search for likely kernels, in standard deviations of the priors
_KERNELS = 32  # tried in each step
_JITTER = 1e-7


def normal_draws(key: tuple[int | str, ...], *shape: int) -> np.ndarray:
    """Return standard normal numbers of raysim's streams."""
    return streams.normal(streams.key(*key), *shape).double().numpy()


def _matern(a: np.ndarray, b: np.ndarray, is_smooth: bool) -> np.ndarray:
    """Return the correlations of points [..., n, d] and [..., m, d], of order 5/2 or else 3/2: [..., n, m]."""
    squares = np.square(a).sum(-1)[..., None] + np.square(b).sum(-1)[..., None, :]
    distance = np.sqrt((5 if is_smooth else 3) * np.maximum(squares - 2 * a @ np.swapaxes(b, -1, -2), 0))
    return (1 + distance + (np.square(distance) / 3 if is_smooth else 0)) * np.exp(-distance)


@dataclass(frozen=True)
class GaussianProcess:
    """The posterior of a function with the prior mean 0, for one kernel.

    Args:
        map_dd: turns coordinates into those in which the kernel has the length 1.
        known_nd: the trials in those coordinates.
        whitening_nn: the inverse of the Cholesky factor of their correlations, with the noise.
        whitened_n: the values, multiplied by it.
        signal: the prior standard deviation.
        noise: the variance of the noise, as a share of the signal's.
        is_smooth: the kernel has the order 5/2.
    """

    map_dd: np.ndarray
    known_nd: np.ndarray
    whitening_nn: np.ndarray
    whitened_n: np.ndarray
    signal: float
    noise: float
    is_smooth: bool

    def _whitened_cross_covariance(self, at_md: np.ndarray) -> np.ndarray:
        return _matern(at_md @ self.map_dd, self.known_nd, self.is_smooth) @ self.whitening_nn.T

    def predict(self, at_md: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the function's mean and standard deviation, without the noise: [m], [m]."""
        explained_mn = self._whitened_cross_covariance(at_md)
        left_m = np.maximum(1 - np.square(explained_mn).sum(1), _JITTER)
        return explained_mn @ self.whitened_n, self.signal * np.sqrt(left_m)

    def draw_deviations(self, at_md: np.ndarray, count: int, key: tuple[int | str, ...]) -> np.ndarray:
        """Return by how much functions that agree with the trials differ from the mean: [count, m]."""
        explained_mn = self._whitened_cross_covariance(at_md)
        mapped_md = at_md @ self.map_dd
        left_mm = _matern(mapped_md, mapped_md, self.is_smooth) - explained_mn @ explained_mn.T
        factor_mm = np.linalg.cholesky(left_mm + _JITTER * np.eye(len(at_md)))
        half = self.signal * normal_draws((*key, "functions"), count // 2, len(at_md)) @ factor_mm.T
        return np.vstack([half, -half])

    def with_fantasy_observation(self, at_d: np.ndarray) -> GaussianProcess:
        """Return the process after one more trial, whose value is the expected one."""
        explained_n = self._whitened_cross_covariance(at_d[None])[0]
        rest = math.sqrt(max(1 + self.noise - float(explained_n @ explained_n), _JITTER))
        whitening_nn = np.pad(self.whitening_nn, (0, 1))
        whitening_nn[-1] = np.append(-explained_n @ self.whitening_nn, 1) / rest
        known_nd = np.vstack([self.known_nd, at_d @ self.map_dd])
        whitened_n = np.append(self.whitened_n, 0)
        return replace(self, known_nd=known_nd, whitening_nn=whitening_nn, whitened_n=whitened_n)

    def leave_one_out_z_scores(self) -> np.ndarray:
        """Return by how many standard deviations each value lies above what the others let one expect: [n]."""
        lengths_n = np.linalg.norm(self.whitening_nn, axis=0)
        return self.whitened_n @ self.whitening_nn / lengths_n / self.signal

    @property
    def valley_slopes_d(self) -> np.ndarray:
        """How far each coordinate takes the place of the first."""
        return self.map_dd[:, 0] / self.map_dd[0, 0]


def fit(
    at_nd: np.ndarray,
    values_n: np.ndarray,
    speeds_d: np.ndarray,
    key: tuple[int | str, ...],
    seeds_n: np.ndarray | None = None,
    extra_noise_n: np.ndarray | float = 0.0,
) -> GaussianProcess:
    """Return the process with the likeliest kernel.

    Args:
        at_nd: the coordinates of the trials.
        values_n: their values.
        speeds_d: 1 for each coordinate that scales a step as the first does, such as a second learning rate; else 0.
        key: the seed of the search for kernels.
        seeds_n: the seed of each value, if there are several.
        extra_noise_n: further variance of each value, as a share of the signal's.
    """
    (n, d), tried = at_nd.shape, []
    is_smooth = seeds_n is None
    centre = np.zeros(2 * d + (not is_smooth))
    draws = normal_draws((*key, "kernels"), len(_STEPS), _KERNELS, len(centre))
    for step, draws_kp in zip(_STEPS, draws, strict=True):
        priors_kp = np.vstack([centre, centre + step * draws_kp[1:]])
        maps_kdd, noise_k = _kernel_params_from_draws(priors_kp[:, : 2 * d], speeds_d)
        mapped_knd = at_nd @ maps_kdd
        correlations_knn = _matern(mapped_knd, mapped_knd, is_smooth)
        correlations_knn[:, range(n), range(n)] += noise_k[:, None] + extra_noise_n
        if seeds_n is not None:
            of_seed_k = SEED_EFFECT * np.exp(_SPREAD_OF_NOISE * priors_kp[:, -1])
            correlations_knn += of_seed_k[:, None, None] * (seeds_n[:, None] == seeds_n)
        factors_knn = np.linalg.cholesky(correlations_knn)
        whitened_kn = np.linalg.solve(factors_knn, values_n[None, :, None])[..., 0]
        variance_k = np.square(whitened_kn).mean(1) + 1e-6
        volume_k = 2 * np.log(np.diagonal(factors_knn, axis1=1, axis2=2)).sum(1)
        cost_k = n * np.log(variance_k) + volume_k + np.square(priors_kp).sum(1)  # -2 log posterior
        parts = zip(cost_k, maps_kdd, factors_knn, whitened_kn, variance_k, noise_k, strict=True)
        tried += list(parts)[bool(tried) :]  # the centre is known
        centre = priors_kp[cost_k.argmin()]
    _, map_dd, factor_nn, whitened_n, variance, noise = min(tried, key=lambda each: each[0])
    return GaussianProcess(
        map_dd, at_nd @ map_dd, np.linalg.inv(factor_nn), whitened_n, math.sqrt(variance), noise, is_smooth
    )


def _kernel_params_from_draws(priors_kp: np.ndarray, speeds_d: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return maps [k, d, d] and noises [k] for standard normal numbers: d lengths, d - 1 shears and the noise."""
    d = len(speeds_d)
    maps_kdd = np.tile(np.eye(d), (len(priors_kp), 1, 1))
    maps_kdd[:, 1:, 0] = SHEAR * speeds_d[1:] + _SPREAD_OF_SHEAR * priors_kp[:, d:-1]
    lengths_kd = np.array([LENGTH, *[OTHER_LENGTH] * (d - 1)]) * np.exp(_SPREAD_OF_LENGTH * priors_kp[:, :d])
    return maps_kdd / lengths_kd[:, None], NOISE * np.exp(_SPREAD_OF_NOISE * priors_kp[:, -1]) + _JITTER
