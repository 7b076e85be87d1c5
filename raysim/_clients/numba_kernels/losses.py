"""Losses of a batch and their gradients, compiled by Numba."""

from __future__ import annotations

import numpy as np

from raysim._clients.numba_kernels.array_views import address, doubles_at
from raysim._clients.numba_kernels.compile import inner
from raysim._clients.numba_kernels.exp_and_log import exp_of_row, log
from raysim._clients.numba_kernels.tiled_matmul import LANES


@inner
def cross_entropy(out, label_B):
    """Mean loss of a batch; the outputs are overwritten with its gradient."""
    (B, O), total = out.shape, 0.0
    for i in range(B):
        largest, mass = np.float64(out[i, 0]), 0.0
        for j in range(1, O):
            largest = max(largest, np.float64(out[i, j]))
        total += largest - out[i, label_B[i]]
        for first in range(0, O, LANES):
            number = min(LANES, O - first)
            parts = doubles_at(exp_of_row(address(out[i]) + 4 * first, number, largest), number)
            for j in range(number):
                out[i, first + j] = parts[j]
                mass += parts[j]
        total += log(mass)
        for j in range(O):
            out[i, j] /= np.float32(mass * B)
        out[i, label_B[i]] -= np.float32(1) / np.float32(B)
    return total / B


@inner
def squared_error_and_gradient(out, y_BO):
    """Half the mean squared distance of a batch; the outputs are overwritten with its gradient."""
    (B, O), total = out.shape, 0.0
    for i in range(B):
        for j in range(O):
            apart = out[i, j] - y_BO[i, j]
            total += 0.5 * np.float64(apart) * apart
            out[i, j] = apart / np.float32(B)
    return total / B


@inner
def mean_loss_and_gradient(out, label_B, y_BO):
    """Mean loss of a batch with labels or with targets; the outputs are overwritten with its gradient."""
    return cross_entropy(out, label_B) if len(label_B) else squared_error_and_gradient(out, y_BO)
