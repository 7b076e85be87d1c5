"""The exact expected loss of SGD and MaSS on least squares with Gaussian inputs and independent batches.

A coordinate with variance λ and error e gets the gradient g = λ e + ξ. With batches of m, the noise ξ has the variance
(λ² E e² + λ Σ_j λ_j E e_j²) / m. MaSS takes v ← γ v + g and e ← e - lr (g + c v), where c = γ - secondary; SGD has
γ = c = 0. So (E e², E e v, E v²) follows a linear recursion. Coordinates of equal variance are summed.
"""

import math

import numpy as np
from scipy.linalg import block_diag
from scipy.optimize import minimize

MOST = 20_000  # steps


class Recursion:
    """The recursion for inputs with these variances, from these initial errors, both [d]."""

    def __init__(self, variances_d: np.ndarray, errors_d: np.ndarray) -> None:
        self.variance_G, group_d, self.count_G = np.unique(
            variances_d, return_inverse=True, return_counts=True
        )
        self.start_3G = np.kron(np.bincount(group_d, np.square(errors_d)), [1.0, 0.0, 0.0])
        self.loss_3G = np.kron(self.variance_G / 2, [1.0, 0.0, 0.0])

    def matrix(self, batch: int, lr: float, alpha: float = 1.0, kappa: float = 1.0) -> np.ndarray:
        """Return the map from the second moments before a step to those after it, [3 G, 3 G]."""
        momentum = (1 - alpha) / (1 + alpha)
        c = momentum - (1 - 1 / kappa) / (1 + alpha)
        reach, coasting = lr * (1 + c), lr * c * momentum
        of_noise = np.array([reach**2, -reach, 1.0])
        own, shared = [], []
        for variance, count in zip(self.variance_G, self.count_G, strict=True):
            p, q, r, s = 1 - reach * variance, -coasting, variance, momentum  # e ← p e + q v, v ← r e + s v
            block = np.array(
                [[p * p, 2 * p * q, q * q], [p * r, p * s + q * r, q * s], [r * r, 2 * r * s, s * s]]
            )
            block[:, 0] += of_noise * variance**2 / batch
            own.append(block)
            shared.append(np.outer(of_noise, 2 * self.loss_3G) * count * variance / batch)
        return block_diag(*own) + np.vstack(shared)

    def steps(self, target: float, batch: int, lr: float, alpha: float = 1.0, kappa: float = 1.0) -> float:
        """Return the steps until the expected loss is at the target, interpolated in its logarithm, or infinity."""
        matrix, moments = self.matrix(batch, lr, alpha, kappa), self.start_3G
        first = before = self.loss_3G @ moments
        for step in range(MOST):
            moments = matrix @ moments
            loss = self.loss_3G @ moments
            if loss <= target:
                return step + math.log(before / target) / math.log(before / loss)
            if loss > 1e6 * first:
                break
            before = loss
        return math.inf

    def fewest_steps(self, target: float, batch: int, has_momentum: bool) -> float:
        """Return the steps with the best settings, found by Nelder and Mead's search from those of the paper."""
        largest, smallest = self.variance_G[-1], self.variance_G[0]
        curvature = largest + (largest + self.variance_G @ self.count_G) / batch
        kappa = 1 + (self.count_G.sum() + 1) / batch
        start = [1 / curvature, math.sqrt(smallest / curvature / kappa), kappa][: 3 if has_momentum else 1]
        bounds = [(None, None), (None, 0.0), (0.0, None)][: len(start)]
        cost = lambda logs: min(MOST, self.steps(target, batch, *np.exp(logs)))
        return float(minimize(cost, np.log(start), method="Nelder-Mead", bounds=bounds, tol=1e-2).fun)
