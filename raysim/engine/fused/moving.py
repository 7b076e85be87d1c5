"""A stage that moves numbers into the order that the next one needs: channels last or first, or into padding."""

from __future__ import annotations

from typing import Any

import numpy as np

from raysim.engine.fused.arrays import positions_at
from raysim.engine.fused.builder import Builder
from raysim.engine.fused.compile import inner
from raysim.engine.fused.passes import kernel, record, seen

MOVE = record("origins ends runs length")
"""Runs of adjacent numbers, all of one length, with tables of where they begin in x and in y."""


def arrange(builder: Builder, order: np.ndarray, size: int = 0) -> None:
    """Bring the last outputs into this order, among ``size`` numbers of which the others are zero, unless they are."""
    last, size = builder.last, size or len(order)
    if size == last.x.size and np.array_equal(order, last.order):
        return
    by_end = np.argsort(order)
    origins, ends = last.order[by_end], order[by_end]
    breaks = np.flatnonzero((np.diff(origins) != 1) | (np.diff(ends) != 1)) + 1
    length = int(np.gcd.reduce(np.append(breaks, len(order))))
    out = builder.values(order, size)
    tables: dict[str, Any] = {
        "origins": origins[::length].astype(np.uint32),
        "ends": ends[::length].astype(np.uint32),
    }
    builder.add(MOVE, move, move_back, out, runs=len(order) // length, length=length, **tables)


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
def move(stage, now, i):
    """Copy x to y."""
    origins, ends = positions_at(stage.origins, stage.runs), positions_at(stage.ends, stage.runs)
    _copy(seen(now, stage.x, i, ALL), origins, seen(now, stage.y, i, ALL), ends, stage.length)


@kernel(MOVE)
def move_back(stage, now, i):
    """Copy dy to dx."""
    origins, ends = positions_at(stage.origins, stage.runs), positions_at(stage.ends, stage.runs)
    _copy(seen(now, stage.dy, i, ALL), ends, seen(now, stage.dx, i, ALL), origins, stage.length)
