"""Linear layers on one client's batch. The order of every sum is fixed (see ``tiled_matmul.py``).

Shape letters: B examples, I and O a layer's inputs and outputs.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import float32, int64

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, LinearStage
from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import integers_at, numbers_at
from raysim._clients.numba_kernels.compile import compile_without_inlining, inner
from raysim._clients.numba_kernels.forward_backward import (
    example_address,
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder
from raysim._clients.numba_kernels.tiled_matmul import DOTS, LANES, MARKS, ROWS, RUN

dots: Any = tiled_matmul.add_dot_product_tile
marks: Any = tiled_matmul.nonzero_bitmask_address
sparse_mixture: Any = tiled_matmul.sparse_gemm_row
prefetch: Any = tiled_matmul.prefetch
mixtures: Any = tiled_matmul.gemm_tile  # Numba supplies their first argument
PANEL, STRIP = 1024, 32  # columns and rows at a time, which fix the order of sums
SPARSE = 128  # zeros are skipped in a multiple of this many columns, whatever the width of a tile
OUTPUTS, BATCH = 16, 2 * DOTS[0]  # rows at a time: of weights in the second-level cache, of x in the first
LINEAR = record("inputs outputs weight bias sparse sums")


def place(builder: ProgramBuilder, stage: LinearStage, sparse: bool) -> None:
    """Add a linear layer; with ``sparse`` its backward pass skips the gradients that are zero."""
    add_reorder_stage(builder, np.arange(stage.inputs))
    out, sums = builder.values(np.arange(stage.outputs)), Buffer(stage.outputs)
    builder.add(LINEAR, apply, linear_backward, out, whole=True, sparse=sparse, sums=sums, **vars(stage))


@compile_without_inlining(*[int64] * 8)
def add_matmul_transposed(B, I, O, x, lx, w, z, lz):
    """Z <- z + x w^T for x [B, I], contiguous w [O, I] and z [B, O], given as in ``tiled_matmul.py``."""
    M, N = DOTS
    for p in range(0, I, PANEL):
        for begin in range(0, O, OUTPUTS):
            for first in range(0, B, BATCH):
                for o in range(begin, min(O, begin + OUTPUTS), N):
                    for b in range(first, min(B, first + BATCH), M):
                        x_b, w_o, z_b = x + 4 * (b * lx + p), w + 4 * (o * I + p), z + 4 * (b * lz + o)
                        dots(min(M, B - b), min(N, O - o), min(PANEL, I - p), x_b, lx, w_o, I, z_b, lz)


@inner
def prefetch_rows(coming, number, turn, turns, column, columns):
    """Start to load some columns of every ``turns``-th row into the cache; arguments as for ``mix``."""
    while turn < number:
        row = integers_at(coming + 8 * turn, 1)[0]
        for i in range(column, column + columns, LANES):
            prefetch(row + 4 * i)
        turn += turns


@compile_without_inlining(*[int64] * 11, float32, float32, *[int64] * 3)
def mix(M, K, I, a, am, ak, y, ly, source, target, lt, beta, alpha, sparse, coming, number):
    """Target <- beta source + alpha a y for a [M, K], y [K, I] and the others [M, I].

    Each matrix is an address and the distance to the next row (for a, also to the next column). With ``sparse`` the
    zeros in a are skipped, which does not change sums of finite numbers. ``coming`` is the address of the addresses of
    a ``number`` of rows [I], which are loaded into the cache meanwhile.
    """
    skipping = I - I % SPARSE if sparse else 0
    for k in range(0, K, STRIP):
        rows, old, scale = min(STRIP, K - k), target if k else source, np.float32(1) if k else beta
        a_k, y_k, ahead = a + 4 * k * ak, y + 4 * k * ly, 0 if k else number
        for first in range(0, M if skipping else 0, MARKS):
            marked = marks(min(MARKS, M - first), rows, a_k + 4 * first * am, am, ak)
            for i in range(0, skipping, RUN):
                for m in range(first, min(M, first + MARKS)):
                    prefetch_rows(coming, ahead, m, M, i, RUN)
                    s, t = old + 4 * (m * lt + i), target + 4 * (m * lt + i)
                    sparse_mixture(
                        marked, m - first, a_k + 4 * m * am, ak, y_k + 4 * i, ly, s, t, scale, alpha
                    )
        for p in range(skipping, I, PANEL):
            for m in range(0, M, ROWS):
                for i in range(p, min(I, p + PANEL), LANES):
                    prefetch_rows(coming, ahead, m // ROWS, -(-M // ROWS), i, LANES)
                    a_mk, s, t = a_k + 4 * m * am, old + 4 * (m * lt + i), target + 4 * (m * lt + i)
                    mixtures(
                        min(ROWS, M - m), I - i, rows, a_mk, am, ak, y_k + 4 * i, ly, s, t, lt, scale, alpha
                    )


@kernel(LINEAR)
def apply(stage, now, _):
    """Y <- x w^T + b."""
    B, O, bias = now.examples, stage.outputs, numbers_at(parameter_address(now, stage.bias), stage.outputs)
    for i in range(B):
        y = example_buffer_view(now, stage.y, i, O)
        for j in range(O):
            y[j] = np.float32(0) if stage.bias == NONE else bias[j]
    add_matmul_transposed(
        B,
        stage.inputs,
        O,
        example_address(now, stage.x, 0),
        now.row,
        parameter_address(now, stage.weight),
        example_address(now, stage.y, 0),
        now.row,
    )


@kernel(LINEAR)
def linear_backward(stage, now, _):
    """Dx <- dy w, and target <- beta source + alpha dy^T x. The first layer meanwhile loads the next batch."""
    B, I, O, row, beta, alpha = now.examples, stage.inputs, stage.outputs, now.row, now.beta, now.alpha
    x, dy, column, zero = (
        example_address(now, stage.x, 0),
        example_address(now, stage.dy, 0),
        4 * stage.weight,
        np.float32(0),
    )
    if stage.passes:  # before the weight can change
        dx = example_address(now, stage.dx, 0)
        w = parameter_address(now, stage.weight)
        mix(B, O, I, dy, row, 1, w, I, dx, dx, row, zero, np.float32(1), stage.sparse, 0, 0)
    old, new, ahead = now.source + column, now.target + column, now.ahead if stage.x == now.shared else 0
    if stage.trains_weight:
        mix(O, B, I, dy, 1, row, x, row, old, new, I, beta, alpha, stage.sparse, now.coming, ahead)
    if not stage.trains_bias:
        return
    sums = example_buffer_view(now, stage.sums, 0, O)
    for i in range(B):
        own = example_buffer_view(now, stage.dy, i, O)
        for j in range(O):
            sums[j] += own[j]
    source, target = numbers_at(now.source + 4 * stage.bias, O), numbers_at(now.target + 4 * stage.bias, O)
    for j in range(O):
        target[j], sums[j] = alpha * sums[j] + (beta * source[j] if beta != 0 else zero), zero
