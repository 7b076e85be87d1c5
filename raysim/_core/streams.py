"""Counter-based random numbers: a hash of (seed, round, client, purpose, position).

There is no state, so a number does not depend on the order, actor or device on which it is computed.
The hash is the finaliser of SplitMix64 (Steele, Lea, Flood 2014, https://doi.org/10.1145/2714064.2660195), applied
once per key part and once per position. Torch has no unsigned 64-bit arithmetic everywhere, so it runs on int64,
whose products and sums wrap around, with the shifts made logical by a mask.
"""

from __future__ import annotations

import contextlib
import functools
import math
import zlib
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._core.machine.portable_kernels import square_root


def _to_signed_int64(x: int) -> int:
    """Return the int64 with the bits of a 64-bit constant."""
    x &= (1 << 64) - 1
    return x - (1 << 64) if x >> 63 else x


_ALL = (1 << 64) - 1
GOLDEN = _to_signed_int64(0x9E3779B97F4A7C15)
MUL1 = _to_signed_int64(0xBF58476D1CE4E5B9)
MUL2 = _to_signed_int64(0x94D049BB133111EB)


def _logical_shift_right(z: Any, bits: int) -> Any:
    return (z >> bits) & ((1 << (64 - bits)) - 1)


def mix(z: Any) -> Any:
    """Apply SplitMix64's finaliser to int64 bits: a bijection whose output looks independent of its input.

    Args:
        z: a tensor or an array.
    """
    z = (z ^ _logical_shift_right(z, 30)) * MUL1
    z = (z ^ _logical_shift_right(z, 27)) * MUL2
    return z ^ _logical_shift_right(z, 31)


def key(*parts: int | str | Tensor, device: torch.device | str | None = None) -> Tensor:
    """Return an int64 key of integers, words and int tensors, broadcast: ``key(seed, round, "batches", ids_C)``."""
    numbers = [zlib.crc32(part.encode()) if isinstance(part, str) else part for part in parts]
    devices = {part.device.type for part in numbers if isinstance(part, Tensor)}
    if device is None and devices <= {"cpu"} and not torch.compiler.is_compiling():
        with contextlib.suppress(RuntimeError):  # vmap and grad do not allow .numpy()
            values = [part.numpy() if isinstance(part, Tensor) else part for part in numbers]
            if {v.shape for v in values if isinstance(v, np.ndarray) and v.ndim} == {(1,)}:  # of one client
                hashed = [_hash_key_parts([v.item() if isinstance(v, np.ndarray) else v for v in values])]
            else:
                hashed = _hash_key_parts(values)
            return torch.from_numpy(np.asarray(hashed, np.uint64).view(np.int64))
    z = torch.zeros((), dtype=torch.int64, device=device)
    for part in numbers:
        value = part if isinstance(part, Tensor) else torch.tensor(_to_signed_int64(part), device=device)
        z = mix((z ^ value.to(torch.int64)) + GOLDEN)
    return z


def integer_keys(parts: Sequence[int | str | Tensor], count: int) -> list[int]:
    """Return ``key(*parts, i)`` for each i below ``count``, as unsigned integers, without the cost of tensors."""
    common = _hash_key_parts(
        [zlib.crc32(part.encode()) if isinstance(part, str) else int(part) for part in parts]
    )
    return [_hash_key_parts([common ^ i]) for i in range(count)]


def _hash_key_parts(parts: Sequence[Any]) -> Any:
    """Hash the parts of a key as Python's integers or NumPy's arrays, far quicker than torch for few numbers."""
    z: Any = 0
    for value in parts:
        z = z ^ (value.astype(np.uint64) if getattr(value, "ndim", 0) else int(value) & _ALL)
        z = (z + (GOLDEN & _ALL)) & _ALL  # then as in ``mix``, where shifts need masks
        z = (z ^ z >> 30) * (MUL1 & _ALL) & _ALL
        z = (z ^ z >> 27) * (MUL2 & _ALL) & _ALL
        z ^= z >> 31
    return z


def bits(key: Tensor, *shape: int) -> Tensor:
    """Return random int64 of shape ``[*key.shape, *shape]``."""
    count = 1
    for n in shape:
        count *= n
    position = torch.arange(1, count + 1, dtype=torch.int64, device=key.device).view(shape)
    return _splitmix64_in_place(key.view(*key.shape, *[1] * len(shape)) + position * GOLDEN)


def order(key: Tensor, size: int) -> list[int]:
    """Return the stable ``argsort`` of ``bits(key, size)`` for one key. NumPy is quicker at this than torch."""
    draw_M = mix(np.arange(1, size + 1, dtype=np.int64) * GOLDEN + int(key))
    return np.argsort(draw_M, kind="stable").tolist()


def _splitmix64_in_place(z: Tensor) -> Tensor:
    """Apply ``mix`` in place, which saves a third of the time."""
    z.bitwise_xor_((z >> 30).bitwise_and_((1 << 34) - 1)).mul_(MUL1)
    z.bitwise_xor_((z >> 27).bitwise_and_((1 << 37) - 1)).mul_(MUL2)
    return z.bitwise_xor_((z >> 31).bitwise_and_((1 << 33) - 1))


def uniform(key: Tensor, *shape: int) -> Tensor:
    """Return uniform float32 in [0, 1), multiples of 2^-24, with the same bits on every device."""
    return (
        bits(key, *shape)
        .bitwise_right_shift_(40)
        .bitwise_and_((1 << 24) - 1)
        .to(torch.float32)
        .mul_(2.0**-24)
    )


def mask(parts: Sequence[int | str | Tensor], p: float, values: tuple[float, float], *shape: int) -> Tensor:
    """Return float32: the first value where ``uniform(key(*parts), *shape) < p``, and the second elsewhere.

    Args:
        parts: the parts of one key; tensors among them are single numbers.
        p: probability of the first value.
        values: the two values.
        shape: the shape of the result.
    """
    if 2.0**-24 < p < 1 - 2.0**-24 and not torch.compiler.is_compiling():
        numbers = _key_parts_as_ints(parts)
        if numbers is not None:
            return torch.from_numpy(
                _random_mask_numpy(_hash_key_parts(numbers), p, values, math.prod(shape)).reshape(shape)
            )
    return masks_of(key(*parts), p, values, math.prod(shape)).view(shape)


def masks_of(key: Tensor, p: float, values: Sequence[float], size: int) -> Tensor:
    """Return a flat ``mask`` for each key, ``[*key.shape, size]``."""
    first, second = values
    return torch.where(uniform(key, size) < p, first, second).to(torch.float32)


def _key_parts_as_ints(parts: Sequence[int | str | Tensor]) -> list[int] | None:
    """Return the parts of a key as integers; None on a GPU, and under vmap, where a tensor is several numbers."""
    numbers = []
    for part in parts:
        if isinstance(part, str):
            part = zlib.crc32(part.encode())
        elif not isinstance(part, int):
            if not part.is_cpu:
                return None
            try:
                part = int(part.item())
            except RuntimeError:
                return None
        numbers.append(part)
    return numbers


_STEPS = np.arange(1, 1 + (1 << 14), dtype=np.uint64) * np.uint64(GOLDEN & _ALL)
_ROUNDS = [
    (np.array(shift, np.uint64), np.array(by & _ALL, np.uint64)) for shift, by in ((30, MUL1), (27, MUL2))
]


def _random_mask_numpy(key: int, p: float, values: tuple[float, float], count: int) -> np.ndarray:
    """Compute a mask with NumPy's unsigned integers, in cache-sized chunks: several times as quick as torch."""
    bound, first, difference = _mask_threshold_and_bits(p, values)
    found = np.empty(count, np.uint32)
    for begin in range(0, count, len(_STEPS)):
        z = _STEPS[: count - begin] + np.array((key + begin * GOLDEN) & _ALL, np.uint64)
        for shift, factor in _ROUNDS:  # the last shift of ``mix`` does not change the 24 bits that count
            z ^= z >> shift
            z *= factor
        np.multiply(z >= bound, difference, out=found[begin : begin + len(z)])
    found ^= first
    return found.view(np.float32)


@functools.lru_cache(maxsize=64)
def _mask_threshold_and_bits(p: float, values: tuple[float, float]) -> tuple[np.ndarray, ...]:
    """Return the least hash whose ``uniform`` is at least ``p``, the first value's bits, and the XOR of both values."""
    first, second = np.array(values, np.float32).view(np.uint32)
    bound = math.ceil(float(np.float32(p)) * 2**24) << 40
    return np.array(bound, np.uint64), np.array(first), np.array(first ^ second)


def normal(key: Tensor, *shape: int) -> Tensor:
    """Return standard normal float32 by Box-Muller, computed in float64 so that tails reach 8 standard deviations."""
    z = bits(key, *shape, 2)
    u = _open(z)
    radius = square_root(-2 * u[..., 0].log())
    return (radius * (2 * torch.pi * u[..., 1]).cos()).to(torch.float32)


def integers(key: Tensor, high: int, *shape: int) -> Tensor:
    """Return integers in [0, high), with a bias below high / 2^63."""
    return _logical_shift_right(bits(key, *shape), 1) % high


def permutation(key: Tensor, length: int) -> Tensor:
    """Return a random order of 0..length-1 for every key, of shape ``[*key.shape, length]``."""
    return torch.argsort(bits(key, length), dim=-1, stable=True)


def choice(key: Tensor, number: int, size: int) -> Tensor:
    """Return ``size`` distinct random integers of 0..number-1 in increasing order."""
    if number > 4 * PIECE and size < number // 4:
        largest, index = _top_k_candidates(key, number, size)
        if len(largest) >= size:
            return torch.sort(index[torch.topk(largest, size, sorted=False).indices]).values
    return torch.sort(torch.topk(bits(key, number), size, sorted=False).indices).values


PIECE = 1 << 15
"""How many random numbers are computed at a time, so that they stay in a core's cache."""


def _top_k_candidates(key: Tensor, number: int, size: int) -> tuple[Tensor, Tensor]:
    """Return the candidates for the ``size`` largest of ``bits(key, number)``, and their positions.

    They are the values above a threshold that almost always leaves more than ``size`` of them.
    """
    expected = size + 8 * size**0.5 + 64  # eight standard deviations more
    bound = min((1 << 63) - 1, (1 << 63) - int(expected / number * 2**64))
    steps = torch.arange(1, PIECE + 1, dtype=torch.int64, device=key.device) * GOLDEN
    values, index = [], []
    for begin in range(0, number, PIECE):
        z = _splitmix64_in_place(steps[: number - begin] + (key + _to_signed_int64(begin * GOLDEN)))
        above = torch.nonzero(z >= bound)[:, 0]
        values.append(z[above])
        index.append(above + begin)
    return torch.cat(values), torch.cat(index)


def gamma(key: Tensor, alpha: float, *shape: int) -> Tensor:
    """Return Gamma(alpha, 1) variates, float64."""
    return log_gamma_variate(key, alpha, *shape).exp()


def log_gamma_variate(key_: Tensor, alpha: float, *shape: int) -> Tensor:
    """Return logarithms of Gamma(alpha, 1) variates, float64, which do not underflow for small alpha.

    Marsaglia and Tsang's rejection (ACM TOMS 2000, https://doi.org/10.1145/358407.358414), which accepts more than
    95 % of tries: two for every position, 30 more for the few that need them. For alpha < 1 it is
    Gamma(alpha + 1) u^(1/alpha).
    """
    key_e, boosted = bits(key_, *shape).flatten(), alpha + 1 if alpha < 1 else alpha
    log_g, fits = _gamma_rejection_sample(key_e, boosted, 2, 0)
    if not fits.all():
        again = ~fits
        log_g[again] = _gamma_rejection_sample(key_e[again], boosted, 30, 2)[0]
    if alpha < 1:
        log_g += _open(bits(key(key_e, "boost"), 1)[:, 0]).log() / alpha
    return log_g.view(*key_.shape, *shape)


def _gamma_rejection_sample(key_e: Tensor, alpha: float, tries: int, skip: int) -> tuple[Tensor, Tensor]:
    """Return for each key the logarithm of the first accepted Gamma sample (alpha >= 1), and whether there was one."""
    d = alpha - 1 / 3
    c = 1 / (9 * d) ** 0.5
    x = normal(key(key_e, "normal", skip), tries).to(torch.float64)
    u = _open(bits(key(key_e, "accept", skip), tries))
    v = (1 + c * x) ** 3
    fits = (v > 0) & (u.log() < 0.5 * x * x + d - d * v + d * v.clamp(min=1e-300).log())
    first = fits.to(torch.int8).argmax(-1, keepdim=True)
    return (d * v.gather(-1, first)[:, 0].clamp(min=1e-300)).log(), fits.any(-1)


def _open(z: Tensor) -> Tensor:
    """Convert random int64 to uniform float64 strictly between 0 and 1."""
    return (_logical_shift_right(z, 11).to(torch.float64) + 0.5) * 2.0**-53
