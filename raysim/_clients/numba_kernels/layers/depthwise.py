"""Depthwise convolutions, in which each channel has one filter of its own. A vector holds 8 channels of a pixel.

As in ``convolution.py``, tables list all positions, and the order of every sum is fixed.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import int64

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Convolution
from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import clear, integers_at, numbers_at
from raysim._clients.numba_kernels.compile import compile_without_inlining, inner
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    example_address,
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import (
    Buffer,
    ProgramBuilder,
    channels_last,
    round_up_to_multiple,
)
from raysim._clients.numba_kernels.tiled_matmul import HALF, PIXELS

by_lane: Any = tiled_matmul.per_channel_product_tile
add_rows: Any = tiled_matmul.add_rows  # Numba supplies their first argument

DEPTHWISE = record(
    "channels pitch places padded kernel weight bias window reads pixel change_row filters changes"
)
"""Sizes, tables and memory; most as in ``convolution.py``.

kernel    pixels in a filter
filters   the biases, then each of these pixels' weights, in rows of ``pitch`` numbers that end with zeros
changes   their gradient
"""


def add_depthwise_stage(builder: ProgramBuilder, stage: Convolution) -> None:
    """Add a depthwise convolution."""
    C = stage.channels
    Q = len(stage.window_Q)
    K = stage.kernel_RK.size
    pitch = round_up_to_multiple(C, HALF)
    add_reorder_stage(builder, (np.arange(C)[:, None] + C * stage.inside_N).reshape(-1), C * stage.padded)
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
        DEPTHWISE, depthwise_forward, depthwise_backward, builder.values(channels_last(C, Q)),
        channels=C, pitch=pitch, places=Q, padded=C * stage.padded, kernel=K, weight=stage.weight, bias=stage.bias,
        filters=Buffer(pitch * (K + 1)), changes=Buffer(pitch * (K + 1)), **tables,
    )  # fmt: skip


@compile_without_inlining(*[int64] * 11)
def per_channel_products(M, C, K, a, a_at, k_at, y, ly, biased, z, z_at):
    """``tiles.per_channel_product_tile`` for M rows and C channels.

    The last channels come first, since what they write beyond a row is overwritten by the next row's first.
    """
    for c in range((C - 1) // HALF * HALF, -1, -HALF):
        for m in range(0, M, PIXELS):
            by_lane(M - m, K, a + 4 * c, a_at + 8 * m, k_at, y + 4 * c, ly, biased, z + 4 * c, z_at + 8 * m)


@kernel(DEPTHWISE)
def depthwise_forward(stage, now, i):
    """Apply the filters, which the first example copies from the client's row."""
    C, K, pitch = stage.channels, stage.kernel, stage.pitch
    filters = example_buffer_view(now, stage.filters, 0, pitch * (K + 1))
    w, bias = (
        numbers_at(parameter_address(now, stage.weight), C * K),
        numbers_at(parameter_address(now, stage.bias), C),
    )
    for c in range(0 if i else C):
        if stage.bias != NONE:
            filters[c] = bias[c]
        for k in range(K):
            filters[(k + 1) * pitch + c] = w[c * K + k]
    x, y, rows = (
        example_address(now, stage.x, i),
        example_address(now, stage.y, i),
        example_address(now, stage.filters, 0),
    )
    per_channel_products(stage.places, C, K, x, stage.window, stage.reads, rows, pitch, 1, y, stage.pixel)


@kernel(DEPTHWISE)
def depthwise_backward(stage, now, i):
    """Add an example's gradients of biases and filters, and compute that of its input."""
    C, K, Q, pitch = stage.channels, stage.kernel, stage.places, stage.pitch
    x, dy, changes = (
        example_address(now, stage.x, i),
        example_address(now, stage.dy, i),
        example_address(now, stage.changes, 0),
    )
    if i == 0:
        clear(example_buffer_view(now, stage.changes, 0, pitch * (K + 1)))
    if stage.trains_bias:
        add_rows(C, Q, dy, changes)
    if stage.trains_weight:
        per_channel_products(K, C, Q, x, stage.reads, stage.window, dy, C, 0, changes, stage.change_row)
    if stage.passes:
        clear(example_buffer_view(now, stage.dx, i, stage.padded))
        for k in range(K):
            dx = example_address(now, stage.dx, i) + 4 * integers_at(stage.reads, K)[k]
            weights = example_address(now, stage.filters + (k + 1) * pitch, 0)
            per_channel_products(Q, C, 1, dy, stage.pixel, stage.pixel, weights, 0, 0, dx, stage.window)
    if i + 1 == now.examples:
        _apply_weight_gradient(stage, now)


@inner
def _apply_weight_gradient(stage, now):
    """Target <- beta source + alpha gradient."""
    K, pitch = stage.kernel, stage.pitch
    changes = example_buffer_view(now, stage.changes, 0, pitch * (K + 1))
    for c in range(stage.channels):
        if stage.trains_bias:
            add_gradient(now, stage.bias + c, changes[c])
        for k in range(K if stage.trains_weight else 0):
            add_gradient(now, stage.weight + c * K + k, changes[(k + 1) * pitch + c])
