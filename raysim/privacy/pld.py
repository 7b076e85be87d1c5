"""ε from privacy loss distributions (PLD), which dp-accounting composes numerically, rounding ε up.

A release is Gaussian noise on the sum over a Poisson sample, for data sets of which one has a unit more.
"""

from __future__ import annotations

import functools
import importlib
import math
from collections.abc import Iterable
from typing import Any, NamedTuple

LEAST = 0.1  # with less noise, losses are too large to compute with
POINTS = 10_000  # of one release's distribution, at most


class Releases(NamedTuple):
    """So many releases, with this noise multiplier, on samples of this rate."""

    rate: float
    sigma: float
    times: int


def epsilon(releases: Iterable[Releases], delta: float) -> float:
    """Return ε at this δ after all releases; infinity if they have too little noise to compute it."""
    made = [each for each in releases if each.times]
    kinds = [each for each in made if each.rate < 1]
    precision = math.fsum(each.times / each.sigma**2 for each in made if each.rate >= 1)
    if precision and not kinds:
        return _exact_gaussian_epsilon(math.sqrt(precision), delta)
    if precision:  # Gaussian mechanisms without sampling compose into one
        kinds.append(Releases(1.0, precision**-0.5, 1))
    if any(each.sigma < LEAST for each in kinds):
        return math.inf
    return _composed_epsilon(tuple(kinds), delta) if kinds else 0.0


@functools.lru_cache(maxsize=8192)
def _exact_gaussian_epsilon(shift: float, delta: float) -> float:
    """Return the exact ε between N(0, 1) and N(shift, 1), whose loss is normal and needs no grid."""
    from scipy.special import log_ndtr, ndtr  # imported late, like the rest of SciPy

    low = 0.0
    high = shift * (shift / 2 + 40)
    for _ in range(50):
        middle = (low + high) / 2
        other = math.exp(min(0.0, middle + log_ndtr(-shift / 2 - middle / shift)))
        if ndtr(shift / 2 - middle / shift) - other > delta:
            low = middle
        else:
            high = middle
    return high


@functools.lru_cache(maxsize=8192)
def _composed_epsilon(kinds: tuple[Releases, ...], delta: float) -> float:
    spacing = max(map(_discretisation_interval, kinds))
    losses = [_single_release_pld(each.rate, each.sigma, spacing).self_compose(each.times) for each in kinds]
    total = functools.reduce(lambda a, b: a.compose(b), losses)
    return float(total.get_epsilon_for_delta(delta))


def _discretisation_interval(releases: Releases) -> float:
    """Return the spacing of losses: a small part of their spread, unless that takes too many points."""
    exponent = 10 / releases.sigma + 0.5 / releases.sigma**2  # at ten standard deviations
    largest = math.log1p(releases.rate * math.expm1(exponent))
    return max(releases.rate / releases.sigma / 30, largest / POINTS, 1e-6)


@functools.lru_cache(maxsize=256)
def _single_release_pld(rate: float, sigma: float, spacing: float) -> Any:
    distributions = importlib.import_module("dp_accounting.pld.privacy_loss_distribution")
    return distributions.from_gaussian_mechanism(
        sigma, value_discretization_interval=spacing, sampling_prob=rate
    )
