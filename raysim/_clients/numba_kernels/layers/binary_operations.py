"""Functions of two operands, number by number: residual connections, gates, scales and PReLU.

The result replaces the first operand, x. The second one, z, is first brought into its size and order.
"""

from __future__ import annotations

import numpy as np

from raysim._clients.neural_network.tracing.stages import Combination
from raysim._clients.numba_kernels.arrays import clear, doubles_at, numbers_at, positions_at
from raysim._clients.numba_kernels.compile import inlined
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    at,
    kernel,
    record,
    view_at,
    weights_at,
)
from raysim._clients.numba_kernels.layers.activations import ONE, ZERO
from raysim._clients.numba_kernels.layers.data_movement import gather
from raysim._clients.numba_kernels.program_builder import Builder, Memory, Values

PAIR = record("z dz by_x by_z", "a b")
"""The second operand and its gradient, memory for the slopes by both operands, and the function's constants."""
SPREAD = record("weight number index sums totals")
"""A parameter of ``number`` numbers, of which output j is ``index[j]``; gradients by output and by number."""


def place(builder: Builder, stage: Combination, other: Values | None = None) -> None:
    """Add a function of the last outputs and of others, or of a parameter."""
    first = builder.last
    size = builder.size
    if other is None:
        builder.last = builder.values(first.order)
        number = int(stage.index.max()) + 1
        builder.add(
            SPREAD, spread, spread_back, weight=stage.weight, number=number, sums=Memory(size),
            totals=Memory(2 * number), index=stage.index[np.argsort(first.order)].astype(np.uint32),
        )  # fmt: skip
    else:
        builder.last = other
        gather(builder, stage.index, first.order)
    second = builder.last
    builder.last = first
    forward, backward = KERNELS[stage.name]
    slopes = 0 if forward is total else size
    is_read = first.trained or second.trained
    builder.add(
        PAIR, forward, backward, trains=second.trained, z=second.x, dz=second.dx, a=stage.a, b=stage.b,
        by_x=Memory(slopes, each=is_read), by_z=Memory(slopes, each=is_read),
    )  # fmt: skip


@kernel(SPREAD)
def spread(stage, now, i):
    """Broadcast a parameter, once for all examples: the stage after this one only reads it."""
    w = numbers_at(weights_at(now, stage.weight), stage.number)
    index = positions_at(stage.index, stage.size)
    y = view_at(now, stage.y, 0, stage.size)
    for j in range(0 if i else len(y)):
        y[j] = w[index[j]]


@kernel(SPREAD)
def spread_back(stage, now, i):
    """Add up the gradients of all examples, and then those of each number's copies."""
    sums = view_at(now, stage.sums, 0, stage.size)
    dy = view_at(now, stage.dy, i, stage.size)
    for j in range(len(sums)):
        sums[j] += dy[j]
    if i + 1 < now.examples:
        return
    totals = doubles_at(at(now, stage.totals, 0), stage.number)
    index = positions_at(stage.index, stage.size)
    for j in range(len(sums)):
        totals[index[j]] += sums[j]
    for k in range(len(totals)):
        add_gradient(now, stage.weight + k, np.float32(totals[k]))
    clear(sums)
    clear(totals)


@inlined
def _both(stage, now, i, first, second):
    return view_at(now, first, i, stage.size), view_at(now, second, i, stage.size)


@kernel(PAIR)
def total(stage, now, i):
    """X <- a x + b z."""
    x, z = _both(stage, now, i, stage.x, stage.z)
    a = stage.a
    b = stage.b
    for j in range(len(x)):
        x[j] = a * x[j] + b * z[j]


@kernel(PAIR)
def total_back(stage, now, i):
    """Its slopes are constants."""
    dx, dz = _both(stage, now, i, stage.dx, stage.dz)
    a = stage.a
    b = stage.b
    for j in range(len(dx)):
        dz[j] = b * dx[j]
        dx[j] *= a


@kernel(PAIR)
def product(stage, now, i):
    """X <- x z."""
    x, z = _both(stage, now, i, stage.x, stage.z)
    by_x, by_z = _both(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        by_x[j] = z[j]
        by_z[j] = x[j]
        x[j] *= z[j]


@kernel(PAIR)
def quotient(stage, now, i):
    """X <- x / z."""
    x, z = _both(stage, now, i, stage.x, stage.z)
    by_x, by_z = _both(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        x[j] /= z[j]
        by_x[j] = ONE / z[j]
        by_z[j] = -x[j] * by_x[j]


@kernel(PAIR)
def prelu(stage, now, i):
    """X stays above zero, and becomes x z below."""
    x, z = _both(stage, now, i, stage.x, stage.z)
    by_x, by_z = _both(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        value = x[j]
        below = z[j]
        slope = ONE if value > ZERO else below
        by_x[j] = slope
        by_z[j] = ZERO if value > ZERO else value
        x[j] = slope * value


@kernel(PAIR)
def by_both_slopes(stage, now, i):
    """Multiply the gradient by the slopes that the forward pass has kept."""
    dx, dz = _both(stage, now, i, stage.dx, stage.dz)
    by_x, by_z = _both(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(dx)):
        dz[j] = dx[j] * by_z[j]
        dx[j] *= by_x[j]


KERNELS = {
    "total": (total, total_back),
    "product": (product, by_both_slopes),
    "quotient": (quotient, by_both_slopes),
    "prelu": (prelu, by_both_slopes),
}
