"""Dropout, with the masks that ``streams.uniform`` gives the other backends."""

from __future__ import annotations

import math

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import Dropout
from raysim._clients.numba_kernels.array_views import integers_at, positions_at
from raysim._clients.numba_kernels.compile import inner
from raysim._clients.numba_kernels.forward_backward import example_buffer_view, kernel, record
from raysim._clients.numba_kernels.layers.activations import activation_backward
from raysim._clients.numba_kernels.program_builder import Buffer, ProgramBuilder
from raysim._core import streams

DROPOUT = record("slopes drawn draws draw_of key least", "scale")
"""It begins as the record of an activation, whose backward kernel it shares.

drawn    memory for the factors of an example's ``draws``
draw_of  table of the draw of each number; 0 if each has its own, in order
key      which of the pass's keys is this one's
least    the smallest of 2^24 integers that keeps a number
"""
GOLDEN, FIRST, SECOND = np.array([streams.GOLDEN, streams.MUL1, streams.MUL2]).view(np.uint64)


def place(builder: ProgramBuilder, stage: Dropout) -> None:
    """Add a dropout."""
    size, draws = builder.size, stage.channels or builder.size
    draw_of = np.argsort(builder.last.order) // (size // draws)
    builder.add(
        DROPOUT, drop, activation_backward, slopes=Buffer(size, each=True), drawn=Buffer(draws), draws=draws,
        draw_of=0 if np.array_equal(draw_of, np.arange(size)) else draw_of.astype(np.uint32),
        key=len(builder.dropouts), least=math.ceil(float(np.float32(stage.p)) * 2**24),
        scale=1 / (1 - stage.p) if stage.p < 1 else 0.0,
    )  # fmt: skip
    builder.dropouts.append(stage.purposes)


@inner
def _fill_dropout_mask(factors, z, least, scale):
    """Write the factors of the positions after the one whose counter is z."""
    for j in range(len(factors)):
        z += GOLDEN
        bits = (z ^ z >> np.uint64(30)) * FIRST
        bits = (
            bits ^ bits >> np.uint64(27)
        ) * SECOND  # the last step of ``streams.mix`` keeps the top 24 bits
        factors[j] = scale * np.float32(np.int32(bits >> np.uint64(40)) >= least)


@kernel(DROPOUT)
def drop(stage, now, i):
    """Multiply each number by 0 or 1 / (1 - p), and keep that as its slope."""
    x, slopes = (
        example_buffer_view(now, stage.x, i, stage.size),
        example_buffer_view(now, stage.slopes, i, stage.size),
    )
    drawn = example_buffer_view(now, stage.drawn, i, stage.draws) if stage.draw_of else slopes
    key = np.uint64(integers_at(now.keys, stage.key + 1)[stage.key])
    _fill_dropout_mask(drawn, key + np.uint64(i * stage.draws) * GOLDEN, np.int32(stage.least), stage.scale)
    draw_of = positions_at(stage.draw_of, stage.size if stage.draw_of else 0)
    for j in range(len(draw_of)):
        slopes[j] = drawn[draw_of[j]]
    for j in range(len(x)):
        x[j] *= slopes[j]
