"""e^x and ln x for loops compiled by Numba, by multiplications and additions, so that all CPUs agree bit for bit.

System libraries differ in the last digit. The relative error is 1e-11 in float64, and 2e-7 in float32.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from llvmlite import ir
from numba import float32, float64, int64
from numba.core import cgutils
from numba.extending import intrinsic

from raysim._clients.numba_kernels.compile import inlined, inner
from raysim._clients.numba_kernels.tiled_matmul import LANES, load_partial_vector, splat

LN2, LIMIT = math.log(2), 700.0  # beyond it e^x overflows or is almost zero
POWERS = 2.0 ** np.arange(-1020, 1021)


@inner
def exp(x):
    """e^x = 2^k e^r with |r| <= ln(2) / 2, and e^r by its series."""
    if abs(x) > LIMIT:
        return math.inf if x > 0 else 0.0
    k = np.floor(x * (1 / LN2) + 0.5)
    r = x - k * LN2
    series = 1.0
    for n in range(10, 0, -1):
        series = 1.0 + series * r * (1.0 / n)
    return series * POWERS[int(k) + 1020] if x == x else x


@intrinsic
def _exp_minus_max(context: Any, x: Any, number: Any, largest: Any) -> Any:
    """Return the address of ``exp(x[j] - largest)`` as float64, with the same bits, for up to ``LANES`` float32.

    Each series is a long chain of operations that wait for each other. In a vector they all take the time of one.
    """

    def emit(context: Any, b: Any, signature: Any, given: Any) -> Any:
        x, number, largest = given
        doubles = ir.VectorType(ir.DoubleType(), LANES)
        integers = ir.VectorType(ir.IntType(64), LANES)
        memory = cgutils.alloca_once(b, doubles)
        x = b.fsub(b.fpext(load_partial_vector(b, x, number), doubles), splat(b, largest))
        floor = cgutils.get_or_insert_function(
            b.module, ir.FunctionType(doubles, [doubles]), "llvm.floor.v16f64"
        )
        k = b.call(floor, [b.fadd(b.fmul(x, doubles(1 / LN2)), doubles(0.5))])
        r = b.fsub(x, b.fmul(k, doubles(LN2)))
        series = doubles(1.0)
        for n in range(10, 0, -1):
            series = b.fadd(doubles(1.0), b.fmul(b.fmul(series, r), doubles(1.0 / n)))
        exponent = b.bitcast(b.fadd(k, doubles(2.0**52 + 1023)), integers)  # in the last bits
        result = b.fmul(series, b.bitcast(b.shl(exponent, integers(52)), doubles))
        b.store(b.select(b.fcmp_ordered("<", x, doubles(-LIMIT)), doubles(0.0), result), memory)
        return b.ptrtoint(memory, ir.IntType(64))

    return int64(int64, int64, float64), emit


exp_of_row: Any = _exp_minus_max  # Numba supplies its first argument


@inner
def log(x):
    """Ln x = k ln 2 + 2 artanh((f - 1) / (f + 1)) for x = 2^k f > 0 with f near 1."""
    f, k = math.frexp(x)
    if f < math.sqrt(0.5):
        f, k = 2 * f, k - 1
    s = (f - 1) / (f + 1)
    series = 0.0
    for n in range(15, 0, -2):
        series = 1.0 / n + series * s * s
    return k * LN2 + 2 * s * series


# ---- in float32, without branches, so that loops can use vectors ---------------------------------------------


@intrinsic
def _fma(context: Any, x: Any, y: Any, z: Any) -> Any:
    return float32(float32, float32, float32), lambda context, b, _, given: b.fma(*given)


@intrinsic
def _power_of_two(context: Any, shifted: Any) -> Any:
    """2^k for the number ``SHIFT`` + k, whose last bits are those of k."""

    def emit(context: Any, b: Any, signature: Any, given: Any) -> Any:
        bits = ir.IntType(32)
        return b.bitcast(b.shl(b.add(b.bitcast(given[0], bits), bits(127)), bits(23)), ir.FloatType())

    return float32(float32), emit


fma: Any = _fma
power_of_two: Any = _power_of_two  # Numba supplies their first argument

ONE, LOG2E, SHIFT = map(np.float32, [1, 1 / LN2, 3 << 22])  # adding SHIFT rounds to an integer
LN2_HIGH, LN2_LOW = map(np.float32, [-0.693359375, 0.693359375 - LN2])
C2, C3, C4, C5, C6, C7 = map(np.float32, [1 / math.factorial(n) for n in range(2, 8)])
FAR = np.float32(60)  # beyond it nothing changes that matters, and products would be slow subnormal numbers


@inlined
def _exp_range_reduction(x):
    """2^k and e^r - 1 for x = k ln 2 + r, with x limited to ±``FAR``."""
    x = FAR if x > FAR else x
    x = -FAR if x < -FAR else x
    shifted = fma(x, LOG2E, SHIFT)
    k = shifted - SHIFT
    r = fma(k, LN2_LOW, fma(k, LN2_HIGH, x))
    series = fma(fma(fma(fma(fma(C7, r, C6), r, C5), r, C4), r, C3), r, C2)
    return power_of_two(shifted), fma(r * r, series, r)


@inlined
def exp32(x):
    """e^x."""
    power, rest = _exp_range_reduction(x)
    return fma(power, rest, power)


@inlined
def expm1(x):
    """e^x - 1."""
    power, rest = _exp_range_reduction(x)
    return fma(power, rest, power - ONE)
