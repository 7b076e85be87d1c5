"""A linear layer's two large products for inputs that mostly equal one background value, compiled by Numba.

Such are images on a plain background, also after normalisation, bags of words and one-hot columns. With x = c + s for
that number c, only the s that are not zero are listed and multiplied. Shape letters as in
``factored_first_layer_loops.py``; here rows of H numbers are padded to whole vectors.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numba import int64

from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import address, claim, integers_at, numbers_at
from raysim._clients.numba_kernels.compile import compile_without_inlining, inner, jit_entry_point
from raysim._clients.numba_kernels.tiled_matmul import LANES, LISTED

mark_others: Any = tiled_matmul.non_background_bitmask
count_bits: Any = tiled_matmul.count_bits
prefetch: Any = tiled_matmul.prefetch
lowest_bit: Any = tiled_matmul.lowest_set_bit
listed_rows: Any = tiled_matmul.gather_or_scatter_rows  # Numba supplies their first argument
SPREAD, COLLECT = 1, 0
GROUP = 128
"""Inputs whose weights stay in the first-level cache while a client's examples use them. This changes no sum."""


class SparseInputs(NamedTuple):
    """The numbers s that are not zero: by client, then by group of inputs, then by slot. All arrays may be empty.

    Args:
        row_L: the input, times the numbers in a padded row.
        value_L: the numbers.
        begin_GM: where those of each group and slot begin.
        end_GM: where they end.
    """

    row_L: np.ndarray
    value_L: np.ndarray
    begin_GM: np.ndarray
    end_GM: np.ndarray


@inner
def count_non_background(x, usual):
    """Return how many numbers differ from the usual one."""
    count = 0
    for first in range(0, len(x), 64):
        count += count_bits(mark_others(address(x) + 4 * first, len(x) - first, usual))
    return count


@jit_entry_point
def fill_sparse_inputs(x_MI, usual, first_C, begin_C, padded, listed, part):
    """Fill the lists of some clients, given where each begins. See ``training.train`` for ``part``."""
    I = x_MI.shape[1]
    row_L, value_L, begin_GM, end_GM = listed
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        place = np.uint64(begin_C[c])  # unsigned, so that Numba need not look for positions below zero
        for group in range(len(begin_GM)):
            end = min(I, (group + 1) * GROUP)
            for m in range(first_C[c], first_C[c + 1]):
                begin_GM[group, m] = place
                x_I = numbers_at(address(x_MI) + 4 * m * I, I)
                for i in range(end, min(I, end + GROUP), LANES):
                    prefetch(address(x_I) + 4 * i)
                for first in range(group * GROUP, end, 64):
                    bits = mark_others(address(x_I) + 4 * first, end - first, usual)
                    while bits:
                        j = np.uint64(first) + lowest_bit(bits)
                        bits &= bits - np.uint64(1)
                        row_L[place] = j * np.uint64(padded)
                        value_L[place] = x_I[j] - usual
                        place += np.uint64(1)
                end_GM[group, m] = place


@compile_without_inlining(*[int64] * 9)
def sparse_gather_or_scatter(spreads, slots, begins, ends, rows, values, of_slots, of_inputs, padded):
    """For so many slots: add each one's row to those of its inputs, or theirs to its, times the listed values."""
    begin_n = integers_at(begins, slots)
    end_n = integers_at(ends, slots)
    for h in range(0, padded, LISTED * LANES):
        vectors = min(LISTED, (padded - h) // LANES)
        for slot in range(slots):
            first = begin_n[slot]
            number = end_n[slot] - first
            own = of_slots + 4 * (slot * padded + h)
            if number:
                listed_rows(
                    spreads, vectors, number, rows + 4 * first, values + 4 * first, own, of_inputs + 4 * h
                )


@inner
def multiply_input_group(spreads, listed, group, first, of_slots_nH, of_inputs):
    """Call ``sparse_gather_or_scatter`` for a group of inputs, and for the slots from ``first`` on."""
    slots, padded = of_slots_nH.shape
    begins = address(listed.begin_GM[group]) + 8 * first
    ends = address(listed.end_GM[group]) + 8 * first
    rows = address(listed.row_L)
    values = address(listed.value_L)
    sparse_gather_or_scatter(
        spreads, slots, begins, ends, rows, values, address(of_slots_nH), of_inputs, padded
    )


@inner
def add_sparse_forward(listed, first, w_IH, z_nH):
    """Add s w to z, which has a row for each slot from ``first`` on."""
    for group in range(len(listed.begin_GM)):
        multiply_input_group(COLLECT, listed, group, first, z_nH, address(w_IH))


@jit_entry_point
def add_sparse_weight_updates(listed, d_MH, total_IH, part):
    """Add Σ_j s_j d_j^T to the total, for some groups of inputs."""
    while True:
        group = claim(address(part))
        if group >= part[1]:
            return
        multiply_input_group(SPREAD, listed, group, 0, d_MH, address(total_IH))
