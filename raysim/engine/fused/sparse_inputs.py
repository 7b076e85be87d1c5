"""A linear layer's two large products, for inputs whose numbers are mostly the same; compiled by Numba.

Such are images on a plain background, also after normalisation, bags of words and one-hot columns. With x = c + s for
that number c, only the s that are not zero are listed and multiplied. Shape letters as in ``factored_loops.py``; here
rows of H numbers are padded to whole vectors.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numba import int64

from raysim.engine.fused import tiles
from raysim.engine.fused.arrays import address, claim, clear, integers_at
from raysim.engine.fused.compile import entry_point, inner, separate
from raysim.engine.fused.tiles import LANES, LISTED

mark_others: Any = tiles.mark_others
lowest_bit: Any = tiles.lowest_bit
listed_rows: Any = tiles.listed_rows  # Numba supplies their first argument
SPREAD, COLLECT = 1, 0


class Listed(NamedTuple):
    """The numbers s that are not zero: client after client, and input after input. All arrays may be empty.

    Args:
        row_L: the client's slot, times the numbers in a padded row.
        value_L: the numbers.
        begin_CI: where those of each input begin, and where the last end, [C, I + 1].
    """

    row_L: np.ndarray
    value_L: np.ndarray
    begin_CI: np.ndarray


@inner
def count_others(x, usual):
    """Return how many numbers differ from the usual one."""
    count = 0
    for i in range(len(x)):
        count += x[i] != usual
    return count


@entry_point
def list_others(x_MI, usual, first_C, padded, listed, part):
    """Fill the lists of some clients, given where each begins. See ``training.train`` for ``part``."""
    I = x_MI.shape[1]
    next_I = np.empty(I, np.uint32)  # unsigned, so that Numba need not look for positions below zero
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        x_nI, begin_I = x_MI[first_C[c] : first_C[c + 1]], listed.begin_CI[c]
        clear(next_I)
        for slot in range(len(x_nI)):
            for i in range(I):
                next_I[i] += x_nI[slot, i] != usual
        for i in range(I):
            begin_I[i + 1] = begin_I[i] + next_I[i]
            next_I[i] = begin_I[i]
        for first in range(0, I, 64):  # the lists of so many inputs stay in the first-level cache
            for slot in range(len(x_nI)):
                bits = mark_others(address(x_nI) + 4 * (slot * I + first), I - first, usual)
                while bits:
                    j = np.uint64(first) + lowest_bit(bits)
                    bits &= bits - np.uint64(1)
                    place = next_I[j]
                    listed.row_L[place] = slot * padded
                    listed.value_L[place] = x_nI[slot, j] - usual
                    next_I[j] = place + 1


@separate(*[int64] * 8)
def by_input(spreads, inputs, begins, rows, values, of_inputs, of_slots, padded):
    """For so many inputs: add each one's row to those of its slots, or theirs to its, times the listed values."""
    begin_I = integers_at(begins, inputs + 1)
    for h in range(0, padded, LISTED * LANES):
        vectors = min(LISTED, (padded - h) // LANES)
        for i in range(inputs):
            first, own = begin_I[i], of_inputs + 4 * (i * padded + h)
            if begin_I[i + 1] > first:
                number = begin_I[i + 1] - first
                listed_rows(
                    spreads, vectors, number, rows + 4 * first, values + 4 * first, own, of_slots + 4 * h
                )


@inner
def add_outputs(listed, c, w_IH, z_nH):
    """Add s w to the row of z of each of client c's slots."""
    begin_I, rows, values = listed.begin_CI[c], address(listed.row_L), address(listed.value_L)
    by_input(
        SPREAD, len(begin_I) - 1, address(begin_I), rows, values, address(w_IH), address(z_nH), z_nH.shape[1]
    )


@entry_point
def add_changes(listed, first_C, d_MH, total_IH, inputs, part):
    """Add Σ_j s_j d_j^T to the total, for some ranges of so many inputs. The ranges do not change any sum."""
    (I, padded), rows, values = total_IH.shape, address(listed.row_L), address(listed.value_L)
    while True:
        piece = claim(address(part))
        if piece >= part[1]:
            return
        first = piece * inputs
        number, total = min(inputs, I - first), address(total_IH[first])
        for c in range(len(listed.begin_CI)):
            begins, d = address(listed.begin_CI[c]) + 8 * first, address(d_MH) + 4 * first_C[c] * padded
            by_input(COLLECT, number, begins, rows, values, total, d, padded)
