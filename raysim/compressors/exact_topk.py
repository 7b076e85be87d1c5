"""Select the k largest numbers of each row exactly, independent of block and device."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor

from raysim._clients.hardware import threads
from raysim._clients.rows.elementwise import is_worth_numba_kernel, row_addresses

PIECE = {"cpu": 1 << 18, "cuda": 1 << 26}
"""Numbers to rank at once: they fit into a CPU's cache, and need few launches on a GPU."""

STRIDE = 16
SHORT = 4096
"""Longest rows that are selected from all at once, without a sample first."""


def topk_positions(source: Tensor, rank: Callable[[Tensor], Tensor], width: int, k: int) -> Tensor:
    """Return positions of the k largest ranks of each row, [C, k], in increasing order; ties go to the first.

    Args:
        source: data for the ranks, one entry or row per client.
        rank: returns integers [c, width] for some of the clients' source.
        width: length of a row.
        k: number of positions to select, at most the width.
    """
    if rank is magnitude_sort_keys and STRIDE * k <= width and is_worth_numba_kernel(source):
        return _select_with_kernel(source, k)
    rows = max(1, PIECE.get(source.device.type, PIECE["cuda"]) // width)
    parts = [largest(rank(piece), k) for piece in source.split(rows)]
    return parts[0] if len(parts) == 1 else torch.cat(parts)


def magnitude_sort_keys(rows_CP: Tensor) -> Tensor:
    """Return integers in the order of the numbers' magnitudes, NaN last: float32 without its sign bit."""
    return rows_CP.view(torch.int32) & 0x7FFFFFFF


def largest(rank_CP: Tensor, k: int) -> Tensor:
    """Do the same as ``topk_positions`` for given ranks."""
    return (
        _select_with_quickselect(rank_CP.numpy(), k)
        if rank_CP.device.type == "cpu"
        else select_with_torch_topk(rank_CP, k)
    )


def _select_with_kernel(rows_CP: Tensor, k: int) -> Tensor:
    """Select a small share by magnitude, on all threads and without a copy."""
    from raysim._clients.numba_kernels.elementwise_and_topk import top_k_indices

    C, P = rows_CP.shape
    at_Ck = np.empty((C, k), np.int64)
    threads.split_among_threads((0, C), top_k_indices, row_addresses(rows_CP), P, at_Ck)
    return torch.from_numpy(at_Ck)


def _select_with_quickselect(rank_CP: np.ndarray, k: int) -> Tensor:
    """Select with numpy, whose vectorised quickselect is about twenty times as fast as topk on a CPU."""
    C, P = rank_CP.shape
    if P <= SHORT:
        least_C = np.partition(rank_CP, P - k, axis=1)[:, P - k]
        at = np.flatnonzero(rank_CP >= least_C[:, None])
    else:
        at = _candidate_positions(rank_CP, k)
        bounds = np.searchsorted(at, np.arange(C + 1) * P)
        rank = rank_CP.reshape(-1)[at]
        pieces = [rank[a:b] for a, b in itertools.pairwise(bounds)]
        least_C = np.array([np.partition(piece, len(piece) - k)[len(piece) - k] for piece in pieces])
        at = at[rank >= np.repeat(least_C, np.diff(bounds))]
    if len(at) > C * k:
        row = at // P
        tied = rank_CP.reshape(-1)[at] == least_C[row]
        room_C = k - np.bincount(row[~tied], minlength=C)
        before = np.cumsum(tied) - tied  # earlier ties, in this row and the rows above
        turn = before - before[np.searchsorted(row, np.arange(C))][row]
        at = at[~tied | (turn < room_C[row])]
    return torch.from_numpy(at.reshape(C, k) - P * np.arange(C)[:, None])


def _candidate_positions(rank_CP: np.ndarray, k: int) -> np.ndarray:
    """Return positions in the flattened rows that include the k largest of every row, few of them if k is small.

    Every 16th rank gives a threshold, safely below the k-th largest. If it is still too high, all positions are
    returned.
    """
    C, P = rank_CP.shape
    place = k // STRIDE + 4 * math.isqrt(k // STRIDE) + 8  # four standard deviations lower
    sample = rank_CP[:, ::STRIDE]
    if 4 * place < sample.shape[1]:
        line_C = np.partition(sample, -place, axis=1)[:, -place]
        at = np.flatnonzero(rank_CP >= line_C[:, None])
        if (np.diff(np.searchsorted(at, np.arange(C + 1) * P)) >= k).all():
            return at
    return np.arange(C * P)


def select_with_torch_topk(rank_CP: Tensor, k: int) -> Tensor:
    """Select on any device."""
    least_C1 = rank_CP.topk(k, 1, sorted=False).values.amin(1, keepdim=True)
    keep_CP = rank_CP >= least_C1
    if (keep_CP.sum(1) > k).any():  # topk does not define which ties it returns
        tied_CP = rank_CP == least_C1
        room_C1 = k - (rank_CP > least_C1).sum(1, keepdim=True)
        keep_CP &= ~tied_CP | (tied_CP.cumsum(1) <= room_C1)
    return keep_CP.nonzero()[:, 1].view(len(rank_CP), k)
