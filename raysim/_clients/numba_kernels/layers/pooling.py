"""Max and average pooling of images whose channels are adjacent."""

from __future__ import annotations

from typing import Any

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Pooling
from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import integers_at, positions_at
from raysim._clients.numba_kernels.compile import inner
from raysim._clients.numba_kernels.forward_backward import (
    example_address,
    example_buffer_view,
    kernel,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder, channels_last

largest: Any = tiled_matmul.largest
weighted: Any = tiled_matmul.sum_scaled_rows  # Numba supplies their first argument

LARGEST = record("channels pooled of windows origins")
"""The ``windows`` of ``of`` pixels at ``pooled`` places, and memory for the pixel that each output comes from."""
MEAN = record("channels pooled pixels begins items shares back_begins back_items back_shares")
"""A sparse matrix by rows, and its transpose: where each row begins, and its columns and numbers."""


def add_pooling_stage(builder: ProgramBuilder, stage: Pooling) -> None:
    """Add a pooling."""
    C, Q = stage.channels, len(stage.window_QK)
    add_reorder_stage(builder, channels_last(C, stage.pixels))
    out = builder.values(channels_last(C, Q))
    if stage.share_Q is None:
        builder.add(LARGEST, max_pool_forward, max_pool_backward, out, channels=C, **max_pool_fields(stage))
        return
    places, k = np.nonzero(stage.window_QK != NONE)
    pixels, shares = stage.window_QK[places, k], stage.share_Q[places].astype(np.float32)
    back = np.argsort(pixels, kind="stable")
    builder.add(
        MEAN, avg_pool_forward, avg_pool_backward, out, channels=C, pooled=Q, pixels=stage.pixels,
        begins=np.searchsorted(places, np.arange(Q + 1)), items=C * pixels, shares=shares,
        back_begins=np.searchsorted(pixels[back], np.arange(stage.pixels + 1)), back_items=C * places[back],
        back_shares=shares[back],
    )  # fmt: skip


def max_pool_fields(stage: Pooling) -> dict[str, Any]:
    """Return the fields that ``pool`` reads."""
    window_QK = stage.window_QK
    Q, K = window_QK.shape
    first_Q1 = window_QK[
        np.arange(Q), (window_QK != NONE).argmax(1), None
    ]  # reading it again changes nothing
    windows = np.where(window_QK == NONE, first_Q1, window_QK)
    return {
        "pooled": Q,
        "of": K,
        "windows": windows,
        "origins": Buffer(Q * stage.channels, each=True),
    }


@inner
def pool(stage, channels, x, y, origins):
    """Write the largest numbers of the image at the address x to y, and their pixels to ``origins``."""
    for q in range(stage.pooled):  # what is written beyond a place's channels is overwritten by the next
        row = 4 * q * channels
        largest(channels, stage.windows + 8 * q * stage.of, stage.of, x, channels, y + row, origins + row)


@kernel(LARGEST)
def max_pool_forward(stage, now, i):
    """Keep the largest number of each window."""
    pool(
        stage,
        stage.channels,
        example_address(now, stage.x, i),
        example_address(now, stage.y, i),
        example_address(now, stage.origins, i),
    )


@kernel(LARGEST)
def max_pool_backward(stage, now, i):
    """Pass each gradient to the pixel that was largest."""
    C, dx = np.uint64(stage.channels), example_buffer_view(now, stage.dx, i, stage.size)
    for j in range(len(dx)):
        dx[j] = 0
    for q in range(stage.pooled):
        dy = example_buffer_view(now, stage.dy + q * stage.channels, i, C)
        origins = positions_at(example_address(now, stage.origins + q * stage.channels, i), C)
        for c in range(C):
            dx[origins[c] * C + c] += dy[c]


@inner
def _sparse_matmul(rows, begins_at, items, shares, channels, x, y):
    begins = integers_at(begins_at, rows + 1)
    for r in range(rows):
        n = begins[r]
        weighted(channels, items + 8 * n, shares + 4 * n, begins[r + 1] - n, x, y + 4 * r * channels)


@kernel(MEAN)
def avg_pool_forward(stage, now, i):
    """Keep the mean of each window."""
    x, y = example_address(now, stage.x, i), example_address(now, stage.y, i)
    _sparse_matmul(stage.pooled, stage.begins, stage.items, stage.shares, stage.channels, x, y)


@kernel(MEAN)
def avg_pool_backward(stage, now, i):
    """Sum each pixel's shares of the gradients of its windows."""
    dy, dx = example_address(now, stage.dy, i), example_address(now, stage.dx, i)
    _sparse_matmul(
        stage.pixels, stage.back_begins, stage.back_items, stage.back_shares, stage.channels, dy, dx
    )
