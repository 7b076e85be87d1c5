"""Account for the privacy of single examples under DP-SGD, for each client, as Rényi differential privacy.

A gradient is a Gaussian mechanism with noise multiplier σ on a Poisson sample of rate q. Its divergence of order α
is at most log(A) / (α - 1), with A = E (1 - q + q exp((2z - 1) / (2σ²)))^α over z ~ N(0, σ²) (Mironov, Talwar, Zhang
2019, https://arxiv.org/abs/1908.10530). Divergences add up over a client's gradients, and its ε is the least over α of
their sum + log(1 - 1/α) - log(α δ) / (α - 1) (Balle et al. 2020, https://arxiv.org/abs/1905.09982).

Clients of different sizes have different rates, and there may be a thousand sizes. So A is integrated numerically for
all orders at once, which is hundreds of times as fast as the series that dp-accounting sums.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Mapping

import numpy as np

from raysim._core.plugin import ConfigError
from raysim.privacy import pld

_GROUPS = (1 + np.arange(1, 100) / 10, np.arange(11.0, 64), 2.0 ** np.arange(6, 11))
ORDERS = np.concatenate(_GROUPS)
LEAST, MOST = 0.1, 1e4
"""Range of the noise multiplier that is searched. With less noise, no credit is taken for sampling."""


@functools.lru_cache(maxsize=8192)
def rdp_per_gradient(rate: float, sigma: float) -> np.ndarray:
    """Return the Rényi divergences of one gradient, for all ``ORDERS``."""
    if rate >= 1 or sigma < LEAST:
        return ORDERS / (2 * sigma**2)
    return np.concatenate([_log_moments(rate, sigma, orders) / (orders - 1) for orders in _GROUPS])


def _log_moments(rate: float, sigma: float, order_A: np.ndarray) -> np.ndarray:
    """Return log(A) by the trapezoidal rule.

    The integrand is a sum of bells of width σ between 0 and α, and is analytic up to π σ² from the real axis. With this
    step, the error is below the rounding of float64.
    """
    step = 0.4 * min(sigma, sigma**2)
    z_Z = np.arange(-9 * sigma, order_A[-1] + 9 * sigma, step)
    density_Z = math.log(step / (sigma * math.sqrt(2 * math.pi))) - z_Z**2 / (2 * sigma**2)
    ratio_Z = np.logaddexp(math.log1p(-rate), math.log(rate) + (2 * z_Z - 1) / (2 * sigma**2))
    term_AZ = order_A[:, None] * ratio_Z + density_Z
    top_A = term_AZ.max(1)
    term_AZ = np.maximum(term_AZ - top_A[:, None], -60)  # numbers that underflow are slow
    return np.maximum(top_A + np.log(np.exp(term_AZ).sum(1)), 0) + 1e-14  # rounded up


def _rdp_to_epsilon_offsets(delta: float) -> np.ndarray:
    """Return what ε exceeds the divergence of each order by."""
    return np.log1p(-1 / ORDERS) - np.log(ORDERS * delta) / (ORDERS - 1)


def epsilon(rate: float, sigma: float, gradients: float, delta: float) -> float:
    """Return the ε that so many gradients spend."""
    return (
        max(0.0, float((gradients * rdp_per_gradient(rate, sigma) + _rdp_to_epsilon_offsets(delta)).min()))
        if gradients
        else 0.0
    )


def pld_epsilon(rate: float, sigma: float, gradients: float, delta: float) -> float:
    """As ``epsilon``, by privacy loss distributions where these give less."""
    tighter = pld.epsilon([pld.Releases(rate, sigma, int(gradients))], delta)
    return min(tighter, epsilon(rate, sigma, gradients, delta))


class Accountant:
    """Converts numbers of gradients to ε. Its work grows with the kinds of clients, which are far fewer than these.

    Args:
        rate_N: each client's sampling rate.
        sigma: the noise multiplier.
        delta: δ.
        earlier: each client's gradients with other noise multipliers, before the run was resumed with more rounds.
    """

    def __init__(
        self, rate_N: np.ndarray, sigma: float, delta: float, earlier: Mapping[float, np.ndarray]
    ) -> None:
        self._allowed: dict[float, np.ndarray] = {}
        self._kind_N, kinds = _group_clients(rate_N, *earlier.values())
        self._each_KA = np.stack([rdp_per_gradient(rate, sigma) for rate in kinds[0].tolist()])
        self._begun_KA = np.tile(_rdp_to_epsilon_offsets(delta), (len(self._each_KA), 1))
        for other, gradients_K in zip(earlier, kinds[1:], strict=True):
            for k in np.flatnonzero(gradients_K):
                self._begun_KA[k] += gradients_K[k] * rdp_per_gradient(float(kinds[0][k]), other)

    def worst(self, ids_C: np.ndarray, gradients_C: np.ndarray) -> float:
        """Return the largest ε of some clients that have computed so many gradients with the noise ``sigma``."""
        most_K = np.zeros(len(self._each_KA))
        np.maximum.at(most_K, self._kind_N[ids_C], gradients_C)
        at = np.flatnonzero(most_K)
        return float((self._begun_KA[at] + most_K[at, None] * self._each_KA[at]).min(1).max(initial=0))

    def max_gradients(self, budget: float) -> np.ndarray:
        """Return how many gradients with the noise ``sigma`` each client may compute in all, [N]."""
        return np.floor(((budget - self._begun_KA) / self._each_KA).max(1) * (1 - 1e-12))[self._kind_N]

    def affords(self, gradients_N: np.ndarray, budget: float) -> np.ndarray:
        """Return whether each client stays within a budget with so many gradients in all, [N] bool."""
        if budget not in self._allowed:
            self._allowed[budget] = self.max_gradients(budget)
        return gradients_N <= self._allowed[budget]


class PLDAccountant(Accountant):
    """As ``Accountant``, by privacy loss distributions where these give less."""

    def __init__(
        self, rate_N: np.ndarray, sigma: float, delta: float, earlier: Mapping[float, np.ndarray]
    ) -> None:
        super().__init__(rate_N, sigma, delta, earlier)
        self._rate_N = rate_N
        self._sigma = sigma
        self._delta = delta
        self._earlier = earlier

    def _pld_epsilon(self, client: int, gradients: int) -> float:
        rate = float(self._rate_N[client])
        releases = [pld.Releases(rate, sigma, int(done_N[client])) for sigma, done_N in self._earlier.items()]
        releases.append(pld.Releases(rate, self._sigma, gradients))
        return pld.epsilon(releases, self._delta)

    def worst(self, ids_C: np.ndarray, gradients_C: np.ndarray) -> float:
        """Return the largest ε of some clients. Those whose Rényi bound is below it need no distribution."""
        kind_C = self._kind_N[ids_C]
        bound_C = (self._begun_KA[kind_C] + gradients_C[:, None] * self._each_KA[kind_C]).min(1)
        worst = 0.0
        for c in np.argsort(-bound_C):
            if bound_C[c] > worst:
                spent = self._pld_epsilon(int(ids_C[c]), int(gradients_C[c]))
                worst = max(worst, min(spent, float(bound_C[c])))
        return worst

    def affords(self, gradients_N: np.ndarray, budget: float) -> np.ndarray:
        """Return whether each client stays within a budget with so many gradients in all, [N] bool."""
        able_N = super().affords(gradients_N, budget)
        for client in np.flatnonzero(~able_N).tolist():
            able_N[client] = self._pld_epsilon(client, int(gradients_N[client])) <= budget
        return able_N


def _group_clients(*columns: np.ndarray) -> tuple[np.ndarray, list[np.ndarray]]:
    """Group clients that are equal in all columns. Return each client's group, [N], and each group's values."""
    kind_N, first_K = np.zeros(len(columns[0]), np.int64), np.zeros(1, np.int64)
    for value_N in columns:
        values, place_N = np.unique(value_N, return_inverse=True)
        _, first_K, kind_N = np.unique(kind_N * len(values) + place_N, return_index=True, return_inverse=True)
    return kind_N, [value_N[first_K] for value_N in columns]


def min_noise_multiplier(
    rate_N: np.ndarray,
    gradients_N: np.ndarray,
    budget: float,
    delta: float,
    spent: Callable[..., float] = epsilon,
) -> float:
    """Return the least noise multiplier, to four digits, with which no client's gradients exceed the budget.

    ``spent`` is ``epsilon`` or ``pld_epsilon``.

    Raises:
        ConfigError: no noise suffices.
    """
    kinds = list(zip(*(value_K.tolist() for value_K in _group_clients(rate_N, gradients_N)[1]), strict=True))
    kinds.sort(
        key=lambda kind: -(kind[0] ** 2) * kind[1]
    )  # about the costliest first: few others need a search
    sigma = LEAST
    for rate, gradients in kinds:
        spends = functools.partial(spent, rate, gradients=gradients, delta=delta)
        if epsilon(rate, sigma, gradients, delta) <= budget or spends(sigma) <= budget:
            continue
        if spends(MOST) > budget:
            raise ConfigError(
                f"DPSGD.epsilon {budget:g} cannot be met by any noise, with {gradients:,.0f} gradients of a client and "
                f"delta {delta:g}. Increase epsilon."
            )
        low, high = sigma, MOST
        while high > low * (1 + 1e-5):
            middle = math.sqrt(low * high)
            low, high = (middle, high) if spends(middle) > budget else (low, middle)
        digit = 10.0 ** (math.floor(math.log10(high)) - 3)
        sigma = float(f"{math.ceil(high / digit) * digit:.4g}")
    return sigma
