"""Layer, group and batch normalisation.

An example is read as rows of a few pixels with all their channels. Sums run down the columns in float64, which the
compiler does with vectors in a fixed order, and are then averaged over each group's columns.
"""

from __future__ import annotations

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Normalisation
from raysim._clients.numba_kernels.array_views import doubles_at, numbers_at
from raysim._clients.numba_kernels.compile import inlined, inner
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    example_address,
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder, channels_last

NORMALISATION = record(
    "channels groups rows width weight bias running normal scales sums floats", "eps momentum"
)
"""See ``stages.Normalisation``. ``normal`` keeps the normalised inputs, and ``scales`` 1 / sqrt(variance + eps).

sums    [4, width] in float64: two sums of the pass, and the gradients of gains and biases
floats  [4, width]: these two sums once they are means, and the gains and biases
"""
WIDTH = 64
"""Columns from which a row's loop is worth its start."""


def place(builder: ProgramBuilder, stage: Normalisation) -> None:
    """Add a normalisation."""
    size, C = builder.size, stage.channels
    add_reorder_stage(builder, channels_last(C, size // C))
    width = next((w for w in range(C, size, C) if w >= WIDTH and size % w == 0), size)
    builder.add(
        NORMALISATION, norm_forward, norm_backward,
        whole=stage.running != NONE, rows=size // width, width=width, normal=Buffer(size, each=True),
        scales=Buffer(width, each=True), sums=Buffer(8 * width), floats=Buffer(4 * width), **vars(stage),
    )  # fmt: skip


@inlined
def _float64_scratch(stage, now, k):
    return doubles_at(example_address(now, stage.sums + 2 * k * stage.width, 0), stage.width)


@inlined
def _float32_scratch(stage, now, k):
    return example_buffer_view(now, stage.floats + k * stage.width, 0, stage.width)


@inlined
def _example_row_view(stage, now, place, i, r):
    return example_buffer_view(now, place + r * stage.width, i, stage.width)


@inner
def _write_group_means(stage, sums, examples, means):
    """Write the mean of its group for each column, given the sums of columns; these are set to zero."""
    per = stage.channels // stage.groups
    share = stage.groups / (examples * stage.size)
    for group in range(0, stage.channels, per):
        total = 0.0
        for begin in range(group, stage.width, stage.channels):
            own = sums[begin:]
            for c in range(per):
                total += own[c]
        for begin in range(group, stage.width, stage.channels):
            to = means[begin:]
            for c in range(per):
                to[c] = total * share
    for j in range(len(sums)):
        sums[j] = 0


@inner
def _read(stage, now, column, otherwise, values):
    """Copy a parameter for each column."""
    given = numbers_at(parameter_address(now, column), stage.channels)
    for begin in range(0, stage.width, stage.channels):
        to = values[begin:]
        for c in range(stage.channels):
            to[c] = otherwise if column == NONE else given[c]


@inner
def _add_parameter_gradient(stage, now, column, sums):
    """Add a parameter's gradient to the target, given that of each column; these are set to zero."""
    for c in range(stage.channels):
        total = 0.0
        for j in range(c, stage.width, stage.channels):
            total, sums[j] = total + sums[j], 0
        if column != NONE:
            add_gradient(now, column + c, np.float32(total))


@inner
def _group_mean_and_variance(stage, now, first, last, mean, variance):
    """Write the mean and the variance of each column's group in the examples from ``first`` to before ``last``."""
    sums = _float64_scratch(stage, now, 0)
    for i in range(first, last):
        for r in range(stage.rows):
            x = _example_row_view(stage, now, stage.x, i, r)
            for j in range(len(x)):
                sums[j] += x[j]
    _write_group_means(stage, sums, last - first, mean)
    for i in range(first, last):
        for r in range(stage.rows):
            x = _example_row_view(stage, now, stage.x, i, r)
            for j in range(len(x)):
                sums[j] += (x[j] - mean[j]) * (x[j] - mean[j])
    _write_group_means(stage, sums, last - first, variance)


@inner
def _update_running_statistics(stage, now, mean, variance):
    """Move the running statistics towards the batch's; a single number has no sample variance, and leaves them."""
    C, share = stage.channels, stage.momentum
    after, number = numbers_at(now.after + 4 * stage.running, 2 * C), now.examples * stage.size // C
    for c in range(C if number > 1 else 0):
        after[c] += share * (mean[c] - after[c])
        after[C + c] += share * (variance[c] * number / (number - 1) - after[C + c])


@kernel(NORMALISATION)
def norm_forward(stage, now, first):
    """Normalise one example, or the batch."""
    last, W = now.examples if stage.running != NONE else first + 1, stage.width
    mean, scale = _float32_scratch(stage, now, 0), example_buffer_view(now, stage.scales, first, W)
    gain, bias, eps = _float32_scratch(stage, now, 2), _float32_scratch(stage, now, 3), stage.eps
    if first == 0:
        _read(stage, now, stage.weight, np.float32(1), gain)
        _read(stage, now, stage.bias, np.float32(0), bias)
    _group_mean_and_variance(stage, now, first, last, mean, scale)
    if stage.running != NONE:
        _update_running_statistics(stage, now, mean, scale)
    for j in range(W):
        scale[j] = np.float32(1) / np.sqrt(scale[j] + eps)
    for i in range(first, last):
        for r in range(stage.rows):
            x, normal = (
                _example_row_view(stage, now, stage.x, i, r),
                _example_row_view(stage, now, stage.normal, i, r),
            )
            for j in range(W):
                value = (x[j] - mean[j]) * scale[j]
                normal[j], x[j] = value, value * gain[j] + bias[j]


@kernel(NORMALISATION)
def norm_backward(stage, now, first):
    """With g = gain dy and normalised inputs n: dx = (g - mean(g) - n mean(g n)) / sqrt(variance + eps)."""
    last, W = now.examples if stage.running != NONE else first + 1, stage.width
    plain, along = _float64_scratch(stage, now, 0), _float64_scratch(stage, now, 1)
    of_gain, of_bias, gain = (
        _float64_scratch(stage, now, 2),
        _float64_scratch(stage, now, 3),
        _float32_scratch(stage, now, 2),
    )
    mean, slope, scale = (
        _float32_scratch(stage, now, 0),
        _float32_scratch(stage, now, 1),
        example_buffer_view(now, stage.scales, first, W),
    )
    for i in range(first, last):
        for r in range(stage.rows):
            dy, normal = (
                _example_row_view(stage, now, stage.dx, i, r),
                _example_row_view(stage, now, stage.normal, i, r),
            )
            for j in range(W):
                plain[j] += dy[j]
                along[j] += dy[j] * normal[j]
    for j in range(W):
        of_bias[j] += plain[j]
        plain[j] *= gain[j]
    for j in range(W):
        of_gain[j] += along[j]
        along[j] *= gain[j]
    _write_group_means(stage, plain, last - first, mean)
    _write_group_means(stage, along, last - first, slope)
    for i in range(first, last):
        for r in range(stage.rows):
            dy, normal = (
                _example_row_view(stage, now, stage.dx, i, r),
                _example_row_view(stage, now, stage.normal, i, r),
            )
            for j in range(W):
                dy[j] = (dy[j] * gain[j] - mean[j] - normal[j] * slope[j]) * scale[j]
    if last == now.examples:
        _add_parameter_gradient(stage, now, stage.weight if stage.trains_weight else NONE, of_gain)
        _add_parameter_gradient(stage, now, stage.bias if stage.trains_bias else NONE, of_bias)
