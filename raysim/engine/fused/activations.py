"""Activations and their derivatives, compiled by Numba."""

from __future__ import annotations

import numpy as np

from raysim.engine.fused.compile import inner
from raysim.engine.fused.exponential import exp

RELU, TANH, SIGMOID = 1, 2, 3


@inner
def activate(kind, h, O):
    """Apply an activation to the first O columns, in place."""
    for i in range(len(h)):
        if kind == RELU:
            for j in range(O):
                h[i, j] = max(h[i, j], np.float32(0))
        elif kind == TANH:
            for j in range(O):
                h[i, j] = 1 - 2 / (exp(2 * np.float64(h[i, j])) + 1) if abs(h[i, j]) > 1e-4 else h[i, j]
        elif kind == SIGMOID:
            for j in range(O):
                h[i, j] = 1 / (1 + exp(-np.float64(h[i, j])))


@inner
def activate_back(kind, h, z, O):
    """Backpropagate z through an activation with outputs h, in place."""
    for i in range(len(h)):
        if kind == RELU:
            for j in range(O):
                z_ij = z[i, j]  # read in either case, or the compiler makes a branch that cannot be predicted
                z[i, j] = z_ij if h[i, j] > 0 else np.float32(0)
        elif kind == TANH:
            for j in range(O):
                z[i, j] *= np.float32(1) - h[i, j] * h[i, j]
        elif kind == SIGMOID:
            for j in range(O):
                z[i, j] *= h[i, j] * (np.float32(1) - h[i, j])
