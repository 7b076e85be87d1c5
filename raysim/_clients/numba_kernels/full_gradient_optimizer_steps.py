"""Optimiser steps that need the complete gradient before any parameter changes, compiled by Numba.

These are steps with clipping, several batches, settings by layer or layers that a rule holds. Other steps
(``optimizer_steps.py``) can add the gradient to the parameters as the backward pass computes it.
"""

from __future__ import annotations

import numpy as np

from raysim._clients.numba_kernels.array_views import clear
from raysim._clients.numba_kernels.compile import inlined, inner
from raysim._clients.numba_kernels.optimizer_steps import (
    PIECE,
    PLAIN,
    copy_unless_same,
    corrections,
    pull_and_subtract_start,
    update,
)

LANES = 64
"""Sums that grow side by side, so that the processor can use vectors and the order stays the same on all machines."""
HELD = -1
"""The rule of a run that does not move."""


@inner
def zero_frozen_gradients(runs_R4, grad):
    """Set the gradient of the runs that do not move to zero; see ``step_parameter_groups``."""
    for r in range(len(runs_R4)):
        if runs_R4[r, 1] == HELD:
            clear(grad[runs_R4[r - 1, 0] if r else 0 : runs_R4[r, 0]])


@inner
def clip_factor(grad, most, sums):
    """Return the factor that limits a gradient's norm; ``sums`` is memory for ``LANES`` numbers."""
    sums[:] = 0
    for a in range(0, len(grad), LANES):
        part = grad[a : a + LANES]
        for j in range(len(part)):
            sums[j] += part[j] * part[j]
    total = 0.0
    for j in range(LANES):
        total += sums[j]
    factor = most / (np.sqrt(total) + 1e-6)  # as in ``_clients/backends/local_step.py``
    return np.float32(1 if factor > 1 else factor)  # NaN stays


@inner
def sgd_step(w, grad, lr):
    """W <- w - lr g."""
    for j in range(len(w)):
        w[j] -= lr * grad[j]


@inner
def scale_and_add_weight_decay(grad, factor, at, decay):
    """G <- factor g + decay x."""
    for j in range(len(grad)):
        grad[j] = factor * grad[j] + decay * at[j]


@inlined
def step_parameter_groups(parameters, state, runs, lr, pull, grad, factor, t):
    """Move the trained numbers along factor times the gradient, each run of them by its own formula.

    Args:
        parameters: see ``steps.step``.
        state: see ``steps.step``.
        runs: for each run its end, its rule, its group, and 1 for bias correction, [R, 4]; and the rule's four numbers
            and the weight decay, [R, 5].
        lr: the learning rate, and its factor for each group.
        pull: see ``steps.step``.
        grad: the gradient, which is overwritten.
        factor: of the gradient.
        t: number of this step, for bias correction.
    """
    (at, w, begin), (before, (first, second)), (runs_R4, numbers_R5), (strength, z) = (
        parameters,
        state,
        runs,
        pull,
    )
    start = 0
    for r in range(len(runs_R4)):
        end, rule, own, size = runs_R4[r, 0], runs_R4[r, 1], numbers_R5[r], lr[0] * lr[1][runs_R4[r, 2]]
        numbers = own[0], own[1], own[2], own[3]
        corrected = corrections(numbers, t * runs_R4[r, 3])
        if rule == HELD:
            copy_unless_same(at[start:end], w[start:end])
            pull_and_subtract_start(w[start:end], strength, z[:0], begin[start:end])
            start = end
        for a in range(start, end, PIECE):
            e = min(end, a + PIECE)
            if factor != 1 or own[4] != 0:
                scale_and_add_weight_decay(grad[a:e], factor, at[a:e], own[4])
            if rule != PLAIN:
                old, new = (before[0][a:e], before[1][a:e]), (first[a:e], second[a:e])
                update((rule, size, numbers), False, corrected, at[a:e], w[a:e], old, new, grad[a:e])
            else:
                copy_unless_same(at[a:e], w[a:e])
                sgd_step(w[a:e], grad[a:e], size)
            pull_and_subtract_start(w[a:e], strength, z[a:e], begin[a:e])
        start = end
