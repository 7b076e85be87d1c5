"""Poisson batches and Gaussian noise, from keys of ``_core/streams.py``.

A step draws a number for every parameter, so these are written for speed: ``streams.normal`` would take several times
as long as the rest of a small network's step.
"""

from __future__ import annotations

import itertools
import math

import numpy as np
import torch
from torch import Tensor

from raysim._core import streams
from raysim._core.machine.portable_kernels import square_root

PAIRS = 1 << 14  # of normal numbers that are computed at once on a CPU, where they stay in the cache
GPU_PAIRS = 1 << 20
_GOLDEN, _MUL1, _MUL2 = np.array([streams.GOLDEN, streams.MUL1, streams.MUL2]).view(np.uint64)
_STEPS = np.arange(1, 1 + PAIRS, dtype=np.uint64) * _GOLDEN
_SHIFTS = [np.uint64(shift) for shift in (30, 27, 31, 24, 11)]


def _offset_keys(key_C: np.ndarray, first: int) -> np.ndarray:
    """Return the keys whose hashes are those of some int64 keys from position ``first`` on, as uint64."""
    return key_C.view(np.uint64) + np.uint64(first * streams.GOLDEN % (1 << 64))


def _bits(key_C: np.ndarray, first: int, count: int) -> np.ndarray:
    """Return at most ``PAIRS`` numbers of ``streams.bits`` from position ``first`` on, as uint64 [C, count]."""
    z = _STEPS[:count] + _offset_keys(key_C, first)[:, None]
    z ^= z >> _SHIFTS[0]
    z *= _MUL1
    z ^= z >> _SHIFTS[1]
    z *= _MUL2
    z ^= z >> _SHIFTS[2]
    return z


def sample_poisson_batch(key: int, examples: int, rate: float) -> np.ndarray:
    """Return the positions of a batch that has each of so many examples independently with probability ``rate``.

    The gaps between them are geometric, so the work grows with the batch and not with the client's data.
    """
    if rate >= 1:
        return np.arange(examples)
    expected, last, found = rate * examples, -1, list[np.ndarray]()
    count = min(PAIRS, int(expected + 3 * math.sqrt(expected)) + 4)
    while last < examples:
        uniform = (
            (_bits(np.array([key], np.int64), len(found) * count, count)[0] >> _SHIFTS[4]) + 0.5
        ) * 2.0**-53
        gaps = (np.log(uniform) / math.log1p(-rate)).astype(np.int64) + 1
        found.append(last + gaps.cumsum())
        last = int(found[-1][-1])
    positions = np.concatenate(found)
    return positions[: positions.searchsorted(examples)]


def fill_gaussian_noise(noise_CP: Tensor, key_C: np.ndarray, std_C1: Tensor) -> None:
    """Fill each row with N(0, std²) from its key, by Box-Muller.

    A hash gives a number in each half of the row. It has 40 bits for their radius, which reaches 7.5 standard
    deviations, and 24 for their angle.
    """
    most, half = PAIRS if noise_CP.is_cpu else GPU_PAIRS, -(-noise_CP.shape[1] // 2)
    clients = max(1, most // half)
    for a, first in itertools.product(range(0, len(noise_CP), clients), range(0, half, most)):
        rows, end = slice(a, a + clients), min(first + most, half)
        radius, angle = _split_hash_bits(key_C[rows], first, end - first, noise_CP.device)
        radius = square_root(radius.add_(0.5).mul_(2.0**-40).log_().mul_(-2)).mul_(std_C1[rows])
        angle.mul_(2 * math.pi * 2.0**-24)
        torch.mul(radius, angle.cos(), out=noise_CP[rows, first:end])
        second = noise_CP[rows, half + first : half + end]
        second.copy_(angle.sin_().mul_(radius)[:, : second.shape[1]])


def _split_hash_bits(
    key_C: np.ndarray, first: int, count: int, device: torch.device
) -> tuple[Tensor, Tensor]:
    """Return the upper 40 and the lower 24 bits of some hashes of each key, as float32 [C, count]."""
    if device.type == "cpu":
        z = _bits(key_C, first, count)
        high, low = (z >> _SHIFTS[3]).view(np.int64), z.astype(np.int32) & 0xFFFFFF
        return torch.from_numpy(high.astype(np.float32)), torch.from_numpy(low.astype(np.float32))
    hashes = streams.bits(torch.from_numpy(_offset_keys(key_C, first).view(np.int64)).to(device), count)
    return ((hashes >> 24) & ((1 << 40) - 1)).float(), (hashes & 0xFFFFFF).float()
