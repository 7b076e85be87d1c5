"""Compares two ways to run an experiment, and distinguishes real differences from rounding.

No fixed tolerance can do that: signs, top-k and Adam turn a last bit into a whole step. So a difference must be far
larger than what other last bits in the initial model and in sums cause, and must appear with each choice of them.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Mapping, Sequence

import numpy as np
import torch
from torch import Tensor

from raysim._core import streams

Observed = dict[str, Tensor]
"""The results of a run, by their names in a sentence."""
MODEL = "the global model"
STARTS = 4
TOLERANCE = 3e-4
MARGIN = 10


def perturb_initial_model(x_P: Tensor, start: int) -> Tensor:
    """Return an initial model with other last bits for each number; the model itself for 0."""
    if not start:
        return x_P.clone()
    scale = float(x_P.abs().mean()) or 1e-3
    return x_P + 1e-6 * scale * streams.normal(streams.key(start, "last bits"), len(x_P))


def metric_histories(rounds: Sequence[Mapping[str, float]]) -> Observed:
    """Return the course of each metric."""
    names = dict.fromkeys(name for row in rounds for name in row)
    courses = {name: [row.get(name, math.nan) for row in rounds] for name in names}
    return {
        f"the metric {name}": torch.tensor(course, dtype=torch.float64) for name, course in courses.items()
    }


def describe_bitwise_difference(expected: Observed, found: Observed) -> str:
    """Return a clause about the first result that differs in any bit; "" if none does."""
    return next(
        (
            _describe_difference(name, gap)
            for name in found
            if (gap := _relative_differences(expected, found, name)[0])
        ),
        "",
    )


def describe_gap_beyond_rounding(expect: Callable[[int], Observed], find: Callable[[int], Observed]) -> str:
    """Return a clause about the first result that differs by more than rounding explains; "" if none does.

    Args:
        expect: runs the experiment from a start; see ``perturb_initial_model``.
        find: runs it in the other way.
    """
    expect = functools.cache(expect)
    find = functools.cache(find)
    for name in expect(0):
        first_2 = least_2 = _relative_differences(expect(0), find(0), name)
        bound_2 = np.full(2, TOLERANCE)
        for start in range(1, STARTS):
            if (least_2 > bound_2).any():
                bound_2 = np.maximum(bound_2, MARGIN * _relative_differences(expect(0), expect(start), name))
                least_2 = np.minimum(least_2, _relative_differences(expect(start), find(start), name))
        if (least_2 > bound_2).any():
            return _describe_difference(name, first_2[0])
    return ""


def _relative_differences(expected: Observed, found: Observed, name: str) -> np.ndarray:
    """Return the relative difference by its norm, and by its median, which a few unstable weights do not change."""
    if name not in expected or name not in found or expected[name].shape != found[name].shape:
        return np.full(2, math.inf)
    a, b = (each[name].double().flatten() for each in (expected, found))
    if not torch.equal(a.isfinite(), b.isfinite()):
        return np.full(2, math.inf)
    counts = a.isfinite() & ((a != 0) | (b != 0))
    if not counts.any():
        return np.zeros(2)
    apart = (a - b)[counts].abs()
    size = torch.maximum(a.abs(), b.abs())[counts]
    return np.array([float(apart.norm() / size.norm()), float((apart / size).median())])


def _describe_difference(name: str, gap: float) -> str:
    return f"{name} differs" if math.isinf(gap) else f"{name} differs by {100 * gap:.3g} %"
