"""Stages that only copy data: reordering, padding, branching, selection and concatenation."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Concatenation, Gather
from raysim._clients.numba_kernels.array_views import clear, positions_at
from raysim._clients.numba_kernels.compile import inner
from raysim._clients.numba_kernels.forward_backward import example_buffer_view, kernel, record
from raysim._clients.numba_kernels.program_builder import ActivationLayout, ProgramBuilder, channels_last

MOVE = record("origins ends runs length outputs")
"""Runs of adjacent numbers, all of one length, with tables of where they begin in x and in y; the size of y."""


def add_reorder_stage(builder: ProgramBuilder, order: np.ndarray, size: int = 0) -> None:
    """Bring the last outputs into this order, among ``size`` numbers of which the others are zero, unless they are."""
    last, size = builder.last, size or len(order)
    if size == last.x.size and np.array_equal(order, last.order):
        return
    builder.add(
        MOVE,
        copy_forward,
        copy_backward,
        builder.values(order, size),
        **_copy_stage_fields(last.order, order),
    )


def fork(builder: ProgramBuilder) -> None:
    """Go on with a copy of the last outputs, which later stages need too. Its gradient is added to theirs."""
    order = builder.last.order
    builder.add(
        MOVE, copy_forward, accumulate_backward, builder.values(order), **_copy_stage_fields(order, order)
    )


def gather(builder: ProgramBuilder, index: np.ndarray, order: np.ndarray) -> None:
    """Go on with the last outputs at these positions, or zeros for ``NONE``, in this order."""
    if np.array_equal(index, np.arange(builder.size)):
        add_reorder_stage(builder, order)
        return
    runs = _copy_stage_fields(builder.last.order[index[index != NONE]], order[index != NONE])
    runs["outputs"] = len(order)
    builder.add(MOVE, select, gather_backward, builder.values(order), **runs)


def add_gather_stage(builder: ProgramBuilder, stage: Gather) -> None:
    """Add a selection. A permutation only changes where later stages look."""
    index = stage.index
    if np.array_equal(np.sort(index), np.arange(builder.size)):
        builder.last = replace(builder.last, order=builder.last.order[index])
    else:
        gather(builder, index, channels_last(stage.channels, len(index) // stage.channels))


def add_concat_stage(builder: ProgramBuilder, stage: Concatenation, *others: ActivationLayout) -> None:
    """Add a concatenation of the last outputs and others."""
    out = builder.values(channels_last(stage.channels, len(stage.place) // stage.channels))
    ends = out.order[stage.place]
    for part in (builder.last, *others):
        builder.last = part
        own, ends = np.split(ends, [builder.size])
        builder.add(MOVE, copy_forward, copy_backward, out, **_copy_stage_fields(part.order, own))


def _copy_stage_fields(origins: np.ndarray, ends: np.ndarray) -> dict[str, Any]:
    """Return the fields of a stage that moves numbers from some places to others."""
    by_end = np.argsort(ends)
    origins = origins[by_end].astype(np.uint32)
    ends = ends[by_end].astype(np.uint32)
    breaks = np.flatnonzero((np.diff(origins) != 1) | (np.diff(ends) != 1)) + 1
    length = int(np.gcd.reduce(np.append(breaks, len(ends))))
    tables = {"origins": origins[::length], "ends": ends[::length]}
    return {"runs": len(ends) // length, "length": length, "outputs": 0, **tables}


@inner
def _copy(source, source_at, target, target_at, length):
    if length == 1:
        for r in range(len(source_at)):
            target[target_at[r]] = source[source_at[r]]
        return
    for r in range(len(source_at)):
        run, to = source[source_at[r] :], target[target_at[r] :]
        for j in range(length):
            to[j] = run[j]


ALL = 1 << 32  # the tables say where numbers are, so the length of a view does not matter


@kernel(MOVE)
def copy_forward(stage, now, i):
    """Copy x to y."""
    origins, ends = positions_at(stage.origins, stage.runs), positions_at(stage.ends, stage.runs)
    _copy(
        example_buffer_view(now, stage.x, i, ALL),
        origins,
        example_buffer_view(now, stage.y, i, ALL),
        ends,
        stage.length,
    )


@kernel(MOVE)
def copy_backward(stage, now, i):
    """Copy dy to dx."""
    origins, ends = positions_at(stage.origins, stage.runs), positions_at(stage.ends, stage.runs)
    _copy(
        example_buffer_view(now, stage.dy, i, ALL),
        ends,
        example_buffer_view(now, stage.dx, i, ALL),
        origins,
        stage.length,
    )


@kernel(MOVE)
def select(stage, now, i):
    """Copy x to y, which is zero elsewhere."""
    y = example_buffer_view(now, stage.y, i, stage.outputs)
    clear(y)
    origins = positions_at(stage.origins, stage.runs)
    _copy(
        example_buffer_view(now, stage.x, i, ALL),
        origins,
        y,
        positions_at(stage.ends, stage.runs),
        stage.length,
    )


@inner
def _add_output_gradient(stage, now, i):
    origins = positions_at(stage.origins, stage.runs)
    ends = positions_at(stage.ends, stage.runs)
    dx = example_buffer_view(now, stage.dx, i, ALL)
    dy = example_buffer_view(now, stage.dy, i, ALL)
    for r in range(stage.runs):
        run = dy[ends[r] :]
        to = dx[origins[r] :]
        for j in range(stage.length):
            to[j] += run[j]


@kernel(MOVE)
def accumulate_backward(stage, now, i):
    """Add dy to dx."""
    _add_output_gradient(stage, now, i)


@kernel(MOVE)
def gather_backward(stage, now, i):
    """Give each input the sum of the gradients of its copies."""
    clear(example_buffer_view(now, stage.dx, i, stage.size))
    _add_output_gradient(stage, now, i)
