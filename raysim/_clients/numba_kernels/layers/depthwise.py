"""Depthwise convolutions, in which each channel has one filter of its own. A vector holds 8 channels of a pixel.

As in ``convolution.py``, tables list all positions, and the order of every sum is fixed.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import int64

from raysim._clients.neural_network.tracing.stages import NONE, Convolution
from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.arrays import clear, integers_at, numbers_at
from raysim._clients.numba_kernels.compile import inner, separate
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    at,
    kernel,
    record,
    view_at,
    weights_at,
)
from raysim._clients.numba_kernels.layers.data_movement import arrange
from raysim._clients.numba_kernels.program_builder import Builder, Memory, channels_last, whole_number
from raysim._clients.numba_kernels.tiled_matmul import HALF, PIXELS

by_lane: Any = tiled_matmul.by_lane
add_rows: Any = tiled_matmul.add_rows  # Numba supplies their first argument

DEPTHWISE = record(
    "channels pitch places padded kernel weight bias window reads pixel change_row filters changes"
)
"""Sizes, tables and memory; most as in ``convolution.py``.

kernel    pixels in a filter
filters   the biases, then each of these pixels' weights, in rows of ``pitch`` numbers that end with zeros
changes   their gradient
"""


def place(builder: Builder, stage: Convolution) -> None:
    """Add a depthwise convolution."""
    C = stage.channels
    Q = len(stage.window_Q)
    K = stage.kernel_RK.size
    pitch = whole_number(C, HALF)
    arrange(builder, (np.arange(C)[:, None] + C * stage.inside_N).reshape(-1), C * stage.padded)
    builder.last.x.each = True
    tables: dict[str, Any] = {
        "window": C * stage.window_Q,
        "reads": C * stage.kernel_RK.reshape(-1),
        "pixel": C * np.arange(Q),
        "change_row": pitch * np.arange(1, K + 1),
    }
    # Tiles read a few entries beyond the last, where they must find that one again.
    tables = {name: np.pad(table, (0, PIXELS), "edge") for name, table in tables.items()}
    builder.add(
        DEPTHWISE, convolve, convolve_back, builder.values(channels_last(C, Q)),
        channels=C, pitch=pitch, places=Q, padded=C * stage.padded, kernel=K, weight=stage.weight, bias=stage.bias,
        filters=Memory(pitch * (K + 1)), changes=Memory(pitch * (K + 1)), **tables,
    )  # fmt: skip


@separate(*[int64] * 11)
def sum_by_channel(M, C, K, a, a_at, k_at, y, ly, biased, z, z_at):
    """``tiles.by_lane`` for M rows and C channels.

    The last channels come first, since what they write beyond a row is overwritten by the next row's first.
    """
    for c in range((C - 1) // HALF * HALF, -1, -HALF):
        for m in range(0, M, PIXELS):
            by_lane(M - m, K, a + 4 * c, a_at + 8 * m, k_at, y + 4 * c, ly, biased, z + 4 * c, z_at + 8 * m)


@kernel(DEPTHWISE)
def convolve(stage, now, i):
    """Apply the filters, which the first example copies from the client's row."""
    C, K, pitch = stage.channels, stage.kernel, stage.pitch
    filters = view_at(now, stage.filters, 0, pitch * (K + 1))
    w, bias = numbers_at(weights_at(now, stage.weight), C * K), numbers_at(weights_at(now, stage.bias), C)
    for c in range(0 if i else C):
        if stage.bias != NONE:
            filters[c] = bias[c]
        for k in range(K):
            filters[(k + 1) * pitch + c] = w[c * K + k]
    x, y, rows = at(now, stage.x, i), at(now, stage.y, i), at(now, stage.filters, 0)
    sum_by_channel(stage.places, C, K, x, stage.window, stage.reads, rows, pitch, 1, y, stage.pixel)


@kernel(DEPTHWISE)
def convolve_back(stage, now, i):
    """Add an example's gradients of biases and filters, and compute that of its input."""
    C, K, Q, pitch = stage.channels, stage.kernel, stage.places, stage.pitch
    x, dy, changes = at(now, stage.x, i), at(now, stage.dy, i), at(now, stage.changes, 0)
    if i == 0:
        clear(view_at(now, stage.changes, 0, pitch * (K + 1)))
    if stage.trains_bias:
        add_rows(C, Q, dy, changes)
    if stage.trains_weight:
        sum_by_channel(K, C, Q, x, stage.reads, stage.window, dy, C, 0, changes, stage.change_row)
    if stage.passes:
        clear(view_at(now, stage.dx, i, stage.padded))
        for k in range(K):
            dx = at(now, stage.dx, i) + 4 * integers_at(stage.reads, K)[k]
            weights = at(now, stage.filters + (k + 1) * pitch, 0)
            sum_by_channel(Q, C, 1, dy, stage.pixel, stage.pixel, weights, 0, 0, dx, stage.window)
    if i + 1 == now.examples:
        _end_back(stage, now)


@inner
def _end_back(stage, now):
    """Target <- beta source + alpha gradient."""
    K, pitch = stage.kernel, stage.pitch
    changes = view_at(now, stage.changes, 0, pitch * (K + 1))
    for c in range(stage.channels):
        if stage.trains_bias:
            add_gradient(now, stage.bias + c, changes[c])
        for k in range(K if stage.trains_weight else 0):
            add_gradient(now, stage.weight + c * K + k, changes[(k + 1) * pitch + c])
