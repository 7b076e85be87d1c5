"""Functions of two operands, number by number: residual connections, gates, scales and PReLU.

The result replaces the first operand, x. The second one, z, is first brought into its size and order.
"""

from __future__ import annotations

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import BinaryOpStage
from raysim._clients.numba_kernels.array_views import clear, doubles_at, numbers_at, positions_at
from raysim._clients.numba_kernels.compile import inlined
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    example_address,
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.activations import ONE, ZERO
from raysim._clients.numba_kernels.layers.data_movement import gather
from raysim._clients.numba_kernels.program_builder import ActivationLayout, Buffer, ProgramBuilder

PAIR = record("z dz by_x by_z", "a b")
"""The second operand and its gradient, memory for the slopes by both operands, and the function's constants."""
SPREAD = record("weight number index sums totals")
"""A parameter of ``number`` numbers, of which output j is ``index[j]``; gradients by output and by number."""


def add_binary_stage(
    builder: ProgramBuilder, stage: BinaryOpStage, other: ActivationLayout | None = None
) -> None:
    """Add a function of the last outputs and of others, or of a parameter."""
    first = builder.last
    size = builder.size
    if other is None:
        builder.last = builder.values(first.order)
        number = int(stage.index.max()) + 1
        builder.add(
            SPREAD, spread, broadcast_backward, weight=stage.weight, number=number, sums=Buffer(size),
            totals=Buffer(2 * number), index=stage.index[np.argsort(first.order)].astype(np.uint32),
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
        by_x=Buffer(slopes, each=is_read), by_z=Buffer(slopes, each=is_read),
    )  # fmt: skip


@kernel(SPREAD)
def spread(stage, now, i):
    """Broadcast a parameter, once for all examples: the stage after this one only reads it."""
    w = numbers_at(parameter_address(now, stage.weight), stage.number)
    index = positions_at(stage.index, stage.size)
    y = example_buffer_view(now, stage.y, 0, stage.size)
    for j in range(0 if i else len(y)):
        y[j] = w[index[j]]


@kernel(SPREAD)
def broadcast_backward(stage, now, i):
    """Add up the gradients of all examples, and then those of each number's copies."""
    sums = example_buffer_view(now, stage.sums, 0, stage.size)
    dy = example_buffer_view(now, stage.dy, i, stage.size)
    for j in range(len(sums)):
        sums[j] += dy[j]
    if i + 1 < now.examples:
        return
    totals = doubles_at(example_address(now, stage.totals, 0), stage.number)
    index = positions_at(stage.index, stage.size)
    for j in range(len(sums)):
        totals[index[j]] += sums[j]
    for k in range(len(totals)):
        add_gradient(now, stage.weight + k, np.float32(totals[k]))
    clear(sums)
    clear(totals)


@inlined
def _two_buffer_views(stage, now, i, first, second):
    return example_buffer_view(now, first, i, stage.size), example_buffer_view(now, second, i, stage.size)


@kernel(PAIR)
def total(stage, now, i):
    """X <- a x + b z."""
    x, z = _two_buffer_views(stage, now, i, stage.x, stage.z)
    a = stage.a
    b = stage.b
    for j in range(len(x)):
        x[j] = a * x[j] + b * z[j]


@kernel(PAIR)
def weighted_sum_backward(stage, now, i):
    """Its slopes are constants."""
    dx, dz = _two_buffer_views(stage, now, i, stage.dx, stage.dz)
    a = stage.a
    b = stage.b
    for j in range(len(dx)):
        dz[j] = b * dx[j]
        dx[j] *= a


@kernel(PAIR)
def product(stage, now, i):
    """X <- x z."""
    x, z = _two_buffer_views(stage, now, i, stage.x, stage.z)
    by_x, by_z = _two_buffer_views(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        by_x[j] = z[j]
        by_z[j] = x[j]
        x[j] *= z[j]


@kernel(PAIR)
def quotient(stage, now, i):
    """X <- x / z."""
    x, z = _two_buffer_views(stage, now, i, stage.x, stage.z)
    by_x, by_z = _two_buffer_views(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        x[j] /= z[j]
        by_x[j] = ONE / z[j]
        by_z[j] = -x[j] * by_x[j]


@kernel(PAIR)
def prelu(stage, now, i):
    """X stays above zero, and becomes x z below."""
    x, z = _two_buffer_views(stage, now, i, stage.x, stage.z)
    by_x, by_z = _two_buffer_views(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(x)):
        value = x[j]
        below = z[j]
        slope = ONE if value > ZERO else below
        by_x[j] = slope
        by_z[j] = ZERO if value > ZERO else value
        x[j] = slope * value


@kernel(PAIR)
def binary_op_backward(stage, now, i):
    """Multiply the gradient by the slopes that the forward pass has kept."""
    dx, dz = _two_buffer_views(stage, now, i, stage.dx, stage.dz)
    by_x, by_z = _two_buffer_views(stage, now, i, stage.by_x, stage.by_z)
    for j in range(len(dx)):
        dz[j] = dx[j] * by_z[j]
        dx[j] *= by_x[j]


KERNELS = {
    "total": (total, weighted_sum_backward),
    "product": (product, binary_op_backward),
    "quotient": (quotient, binary_op_backward),
    "prelu": (prelu, binary_op_backward),
}
