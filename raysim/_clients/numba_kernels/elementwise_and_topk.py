"""The loops of ``rows/elementwise.py`` and of top-k, compiled by Numba. See ``training.train`` for ``part``."""

from __future__ import annotations

import numpy as np

from raysim._clients.numba_kernels.array_views import address, claim, clear, copy, numbers_at, positions_at
from raysim._clients.numba_kernels.compile import inner, jit_entry_point

ADD, SUBTRACT, MULTIPLY = b"+-*"
PIECE = 256
"""Numbers that pass through all operations at a time. They are few, so that all operands keep arriving from memory."""
GROUPS = 4
"""Groups of a row's numbers for each one that is selected."""


@inner
def apply_arithmetic_in_place(sign, x, y):
    """X <- x + y, x - y, x y or x / y."""
    if sign == ADD:
        for j in range(len(x)):
            x[j] += y[j]
    elif sign == SUBTRACT:
        for j in range(len(x)):
            x[j] -= y[j]
    elif sign == MULTIPLY:
        for j in range(len(x)):
            x[j] *= y[j]
    else:
        for j in range(len(x)):
            x[j] /= y[j]


@jit_entry_point
def evaluate_row_expression(target_C, operand_VC, is_number_V, sign_V, P, part):
    """Compute some clients' rows from V operands, from left to right.

    Args:
        target_C: the address of each client's result, which may be that of its first operand.
        operand_VC: the addresses of the operands.
        is_number_V: whether an operand is one number for the whole row.
        sign_V: the character before each operand; the first is ignored.
        P: the length of a row.
        part: the clients.
    """
    repeated = np.empty((len(sign_V), PIECE), np.float32)
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        for v in range(len(sign_V)):
            for j in range(PIECE if is_number_V[v] else 0):
                repeated[v, j] = numbers_at(operand_VC[v, c], 1)[0]
        for first in range(0, P, PIECE):
            x = numbers_at(target_C[c] + 4 * first, min(PIECE, P - first))
            for v in range(len(sign_V)):
                y = address(repeated) + 4 * v * PIECE if is_number_V[v] else operand_VC[v, c] + 4 * first
                if v:
                    apply_arithmetic_in_place(sign_V[v], x, numbers_at(y, len(x)))
                elif y != address(x):
                    copy(numbers_at(y, len(x)), x)


@inner
def magnitude_bits(bits):
    """Return a float32 without its sign bit, as an integer."""
    return np.int32(bits & 0x7FFFFFFF)


@inner
def count_above(ranks, limit):
    """Return how many ranks exceed a limit."""
    count = 0
    for j in range(len(ranks)):
        count += ranks[j] > np.int32(limit)
    return count


@inner
def kth_largest(ranks, k):
    """Return the k-th largest rank. Counting for one bit after the other needs no branches, so it uses vectors."""
    found = 0
    for bit in range(30, -1, -1):
        if count_above(ranks, found + (1 << bit) - 1) >= k:
            found += 1 << bit
    return found


@inner
def list_top_k_candidates(bits, maxima, least, ranks, places):
    """Write the ranks that reach ``least`` and their places, and return their number. This overwrites the maxima."""
    groups = 0
    for group in range(len(maxima)):
        reaches = maxima[group] >= least
        maxima[groups] = group
        groups += reaches
    count = 0
    for first in range(0, len(bits), len(maxima)):
        for i in range(groups):
            place = first + maxima[i]
            if place < len(bits) and magnitude_bits(bits[place]) >= least:
                ranks[count] = magnitude_bits(bits[place])
                places[count] = place
                count += 1
    return count


@jit_entry_point
def top_k_indices(row_C, P, at_Ck, part):
    """Write the positions of the k largest magnitudes in the rows at some addresses; ties go to the first.

    A row's numbers are dealt out to groups. The k-th largest of their maxima is at most that of the row, and few
    numbers reach it.
    """
    k = at_Ck.shape[1]
    maxima = np.empty(max(GROUPS * k, PIECE), np.int32)
    ranks = np.empty(P, np.int32)
    places = np.empty(P, np.int64)
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        clear(maxima)
        for first in range(0, P, len(maxima)):
            bits = positions_at(row_C[c] + 4 * first, min(len(maxima), P - first))
            for j in range(len(bits)):
                maxima[j] = max(maxima[j], magnitude_bits(bits[j]))
        least = kth_largest(maxima, k)
        candidates = list_top_k_candidates(positions_at(row_C[c], P), maxima, least, ranks, places)
        least = kth_largest(ranks[:candidates], k)
        ties = k - count_above(ranks[:candidates], least)
        taken = 0
        for j in range(candidates):
            if ranks[j] > least or (ranks[j] == least and ties > 0):
                ties -= ranks[j] == least
                at_Ck[c, taken] = places[j]
                taken += 1
