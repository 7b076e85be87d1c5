"""Small matrix products and convolutions for loops compiled by Numba, with the same sums on every CPU.

In Numba the compiler chooses the order of additions, and in BLAS it depends on the processor. Here it is fixed: vectors
of 16 numbers are multiplied and added with a single rounding, whatever the width of the registers. A tile is the part
of a result whose sums fit into the registers; its size does not affect the sums.

Numba has no vector types, so tiles are written as LLVM instructions. A matrix is given by the address of its first
number and the distance between rows, in numbers.
"""

from __future__ import annotations

import itertools
from typing import Any

from llvmlite import binding, ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

Builder = Value = Any  # llvmlite's types do not cover the results of its functions
LANES, HALF = 16, 8
FLOAT, INT, LANE = ir.FloatType(), ir.IntType(64), ir.IntType(32)
VECTOR, SHORT = ir.VectorType(FLOAT, LANES), ir.VectorType(FLOAT, HALF)
ZEROS = ir.Constant(VECTOR, [0.0] * LANES)

WIDE = binding.get_host_cpu_features().get("avx512f", False)  # 32 registers of 16 numbers, not 16 of 8
DOTS = (4, 4) if WIDE else (3, 2)
"""Rows of each matrix in a tile of ``add_dot_product_tile``."""
ROWS = 8 if WIDE else 6
"""Rows in a tile of ``gemm_tile``, which has 16 columns."""
RUN = 128 if WIDE else 64
"""Columns in a tile of ``sparse_gemm_row``, which has one row."""
MARKS = 16
"""Rows whose factors ``nonzero_bitmask_address`` has room for."""
TALL, PLACES = 8 if WIDE else 6, 8
"""Rows in a tile of ``accumulate_products`` with 16 columns, and with 8."""
PIXELS = 9
"""Rows in a tile of ``per_channel_product_tile``: those of a 3 x 3 filter."""
PIECES = 10
"""Pieces of 8 numbers in a tile of ``add_scaled_pieces``, or half as many."""
LISTED = 4
"""Vectors in a tile of ``gather_or_scatter_rows``."""


@intrinsic
def add_dot_product_tile(
    context: Any, rows: Any, columns: Any, length: Any, x: Any, lx: Any, w: Any, lw: Any, z: Any, lz: Any
) -> Any:
    """Add <x[m], w[n]> to z[m, n] for ``rows`` rows of x and ``columns`` rows of w, at most ``DOTS``."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        rows, columns, length, x, lx, w, lw, z, lz = arguments
        for M in range(1, DOTS[0] + 1):
            for N in range(1, DOTS[1] + 1):
                fits = b.and_(b.icmp_signed("==", rows, INT(M)), b.icmp_signed("==", columns, INT(N)))
                with b.if_then(fits):
                    _emit_dot_product_tile(b, M, N, length, (x, lx), (w, lw), (z, lz))
        return context.get_dummy_value()

    return types.void(*[types.int64] * 9), emit


@intrinsic
def gemm_tile(
    context: Any, rows: Any, columns: Any, number: Any, a: Any, am: Any, ak: Any, y: Any, ly: Any,
    s: Any, c: Any, lc: Any, beta: Any, alpha: Any,
) -> Any:  # fmt: skip
    """c[m] <- beta s[m] + alpha Σ_k a[m, k] y[k] for at most ``ROWS`` rows and 16 columns, over ``number`` rows of y.

    a[m, k] is ``m am + k ak`` numbers after a. s has the same distance between rows as c, and may be c; it is not read
    if beta = 0.
    """

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        rows, columns, number, a, am, ak, y, ly, s, c, lc, beta, alpha = arguments
        for M in range(1, ROWS + 1):
            fits = b.icmp_signed("==", rows, INT(M))
            whole = b.icmp_signed(">=", columns, INT(LANES))
            with b.if_then(b.and_(fits, whole)):
                _emit_gemm_tile(b, M, number, (a, am, ak), (y, ly), (s, c, lc), (beta, alpha), None)
            with b.if_then(b.and_(fits, b.not_(whole))):
                mask = _first(b, columns)
                _emit_gemm_tile(b, M, number, (a, am, ak), (y, ly), (s, c, lc), (beta, alpha), mask)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 11, types.float32, types.float32), emit


@intrinsic
def nonzero_bitmask_address(context: Any, rows: Any, number: Any, a: Any, am: Any, ak: Any) -> Any:
    """Return the address of an integer for each of at most ``MARKS`` rows m: its bit k is set unless a[m, k] = 0.

    The integers are overwritten by the next call. a is given as for ``gemm_tile``, with a ``number`` of columns.
    """

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        rows, number, a, am, ak = arguments
        memory, bits = cgutils.alloca_once(b, INT, MARKS), cgutils.alloca_once(b, INT)
        with cgutils.for_range(b, rows) as m:
            b.store(INT(0), bits)
            with cgutils.for_range(b, number) as k:
                counts = b.fcmp_unordered(
                    "!=", _load_float(b, _offset_address(b, a, (am, m.index), (ak, k.index))), FLOAT(0)
                )
                b.store(b.or_(b.load(bits, typ=INT), b.shl(b.zext(counts, INT), k.index)), bits)
            b.store(b.load(bits, typ=INT), b.gep(memory, [m.index], source_etype=INT))
        return b.ptrtoint(memory, INT)

    return types.int64(*[types.int64] * 5), emit


@intrinsic
def sparse_gemm_row(
    context: Any, marked: Any, row: Any, a: Any, ak: Any, y: Any, ly: Any, s: Any, c: Any, beta: Any, alpha: Any
) -> Any:  # fmt: skip
    """As ``gemm_tile`` for one row and ``RUN`` columns, but only over the k in this row's mask of non-zeros."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        marked, row, a, ak, y, ly, s, c, beta, alpha = arguments
        bits, left = _load_integer(b, marked, row), cgutils.alloca_once(b, INT)
        b.store(bits, left)
        sums = [_VectorAccumulator(b) for _ in range(RUN // LANES)]
        with cgutils.for_range(b, b.ctpop(bits)):
            bits = b.load(left, typ=INT)
            k = b.cttz(bits, cgutils.true_bit)
            b.store(b.and_(bits, b.sub(bits, INT(1))), left)  # without the lowest
            factor = splat(b, _load_float(b, _offset_address(b, a, (ak, k))))
            for j, total in enumerate(sums):
                total.add(factor, _load_vector(b, _offset_address(b, y, (ly, k), (INT(LANES), j))))
        _emit_scaled_update(b, sums, (s, c, INT(LANES)), (beta, alpha), None)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 8, types.float32, types.float32), emit


@intrinsic
def accumulate_products(
    context: Any, rows: Any, columns: Any, number: Any, a: Any, a_at: Any, k_at: Any, y: Any, ly: Any, biased: Any,
    z: Any, z_at: Any,
) -> Any:  # fmt: skip
    """Add Σ_k a[a_at[m] + k_at[k]] y[k] to z[z_at[m]] for a ``number`` of k, row after row.

    A tile has ``TALL`` rows m of 16 columns, or ``PLACES`` rows of 8 if there are no more ``columns``; those beyond
    ``rows`` are computed but not written. If ``biased``, y has a further first row, which takes the place of z.
    """

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        rows, columns, *others = arguments
        with b.if_else(b.icmp_signed(">", columns, INT(HALF))) as (wide, narrow):
            with wide:
                _emit_product_tile(b, TALL, VECTOR, rows, *others)
            with narrow:
                _emit_product_tile(b, PLACES, SHORT, rows, *others)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 11), emit


@intrinsic
def per_channel_product_tile(
    context: Any, rows: Any, number: Any, a: Any, a_at: Any, k_at: Any, y: Any, ly: Any, biased: Any, z: Any, z_at: Any
) -> Any:  # fmt: skip
    """As ``accumulate_products`` for ``PIXELS`` rows of 8 columns, where a has a number for each column too."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        _emit_product_tile(b, PIXELS, SHORT, *arguments, is_by_lane=True)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 10), emit


@intrinsic
def add_rows(context: Any, columns: Any, rows: Any, x: Any, y: Any) -> Any:
    """Add the rows of a contiguous matrix x to y, one after the other and 8 columns at a time."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        columns, rows, x, y = arguments
        with cgutils.for_range_slice(b, INT(0), columns, INT(HALF)) as (c, _):
            total = _VectorAccumulator(b, SHORT, _load_vector(b, _offset_address(b, y, (c, 1)), kind=SHORT))
            with cgutils.for_range(b, rows) as loop:
                row = _load_vector(b, _offset_address(b, x, (columns, loop.index), (c, 1)), kind=SHORT)
                total.add(splat(b, FLOAT(1.0), HALF), row)
            _store_vector(b, total.value, _offset_address(b, y, (c, 1)))
        return context.get_dummy_value()

    return types.void(*[types.int64] * 4), emit


@intrinsic
def sum_scaled_rows(context: Any, columns: Any, items: Any, factors: Any, number: Any, x: Any, y: Any) -> Any:
    """Y[c] <- Σ_i factors[i] x[items[i] + c] for a ``number`` of i, and these columns c, 8 at a time."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        columns, items, factors, number, x, y = arguments
        with cgutils.for_range_slice(b, INT(0), columns, INT(HALF)) as (c, _):
            total = _VectorAccumulator(b, SHORT)
            with cgutils.for_range(b, number) as loop:
                factor = splat(b, _load_float(b, _offset_address(b, factors, (loop.index, 1))), HALF)
                total.add(
                    factor,
                    _load_vector(
                        b, _offset_address(b, x, (_load_integer(b, items, loop.index), 1), (c, 1)), kind=SHORT
                    ),
                )
            _store_vector(b, total.value, _offset_address(b, y, (c, 1)))
        return context.get_dummy_value()

    return types.void(*[types.int64] * 6), emit


@intrinsic
def add_scaled_pieces(
    context: Any, pieces: Any, target: Any, t_at: Any, source: Any, s_at: Any, items: Any, factors: Any, number: Any
) -> Any:  # fmt: skip
    """Target[t_at[j]] += Σ_i factors[i] source[items[i] + s_at[j]] for pieces j of 8 numbers, at most ``PIECES``.

    Positions beyond the last piece must repeat one that is in the same tile.
    """

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        pieces, *others = arguments
        with b.if_else(b.icmp_signed("<=", pieces, INT(PIECES // 2))) as (few, many):
            with few:
                _emit_add_scaled_tile(b, PIECES // 2, *others)
            with many:
                _emit_add_scaled_tile(b, PIECES, *others)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 8), emit


@intrinsic
def gather_or_scatter_rows(
    context: Any, spreads: Any, vectors: Any, number: Any, rows: Any, factors: Any, one: Any, many: Any
) -> Any:
    """One += Σ_i factors[i] many[rows[i]], or if it ``spreads``, many[rows[i]] += factors[i] one for each i.

    Rows have at most ``LISTED`` vectors, and are given as 32-bit distances from ``many``.
    """

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        spreads, vectors, *others = arguments
        for V, way in itertools.product(range(1, LISTED + 1), (0, 1)):
            with b.if_then(
                b.and_(b.icmp_signed("==", vectors, INT(V)), b.icmp_signed("==", spreads, INT(way)))
            ):
                _emit_gather_scatter_tile(b, bool(way), V, *others)
        return context.get_dummy_value()

    return types.void(*[types.int64] * 7), emit


@intrinsic
def non_background_bitmask(context: Any, x: Any, number: Any, usual: Any) -> Any:
    """Return an integer whose bit k is set if x[k] is not the usual value, for a ``number`` of k, 64 at most."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        x, number, usual = arguments
        bits = INT(0)
        for k in range(0, 64, LANES):
            mask = _first(b, b.sub(number, INT(k)))
            differ = b.fcmp_unordered(
                "!=", _load_vector(b, _offset_address(b, x, (INT(k), 1)), mask), splat(b, usual)
            )
            some = b.zext(b.bitcast(b.and_(differ, mask), ir.IntType(LANES)), INT)
            bits = b.or_(bits, b.shl(some, INT(k)))
        return bits

    return types.uint64(types.int64, types.int64, types.float32), emit


@intrinsic
def lowest_set_bit(context: Any, bits: Any) -> Any:
    """Return the position of the lowest bit that is set."""
    return types.uint64(types.uint64), lambda context, b, signature, given: b.cttz(given[0], cgutils.true_bit)


@intrinsic
def count_bits(context: Any, bits: Any) -> Any:
    """Return the number of bits that are set."""
    return types.int64(types.uint64), lambda context, b, signature, given: b.ctpop(given[0])


@intrinsic
def largest(context: Any, columns: Any, places: Any, number: Any, z: Any, lz: Any, h: Any, at: Any) -> Any:
    """H <- the largest of these rows of z in every column, 8 at a time, and at <- its place as a 32-bit integer."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        columns, places, number, z, lz, h, at = arguments
        first, maximum = _load_integer(b, places, 0), cgutils.alloca_once(b, SHORT)
        spots = ir.VectorType(LANE, HALF)
        spot = cgutils.alloca_once(b, spots)
        with cgutils.for_range_slice(b, INT(0), columns, INT(HALF)) as (o, _):
            b.store(_load_vector(b, _offset_address(b, z, (lz, first), (o, 1)), kind=SHORT), maximum)
            b.store(splat(b, b.trunc(first, LANE), HALF), spot)
            with cgutils.for_range_slice(b, INT(1), number, INT(1)) as (i, _):
                place, best = _load_integer(b, places, i), b.load(maximum, typ=SHORT)
                value = _load_vector(b, _offset_address(b, z, (lz, place), (o, 1)), kind=SHORT)
                larger = b.or_(b.fcmp_ordered(">", value, best), b.fcmp_unordered("uno", value, value))
                b.store(b.select(larger, value, best), maximum)
                place = splat(b, b.trunc(place, LANE), HALF)
                b.store(b.select(larger, place, b.load(spot, typ=spots)), spot)
            _store_vector(b, b.load(maximum, typ=SHORT), _offset_address(b, h, (o, 1)))
            _store_vector(b, b.load(spot, typ=spots), _offset_address(b, at, (o, 1)))
        return context.get_dummy_value()

    return types.void(*[types.int64] * 7), emit


@intrinsic
def prefetch(context: Any, address: Any) -> Any:
    """Start to load the number at an address into the second-level cache."""

    def emit(context: Any, b: Builder, signature: Any, arguments: list[Value]) -> Value:
        pointer = b.inttoptr(arguments[0], FLOAT.as_pointer())
        for_reading, locality, data = LANE(0), LANE(2), LANE(1)
        _call(b, "llvm.prefetch.p0", ir.VoidType(), pointer, for_reading, locality, data)
        return context.get_dummy_value()

    return types.void(types.int64), emit


def _emit_product_tile(
    b: Builder, M: int, kind: Any, rows: Value, number: Value, a: Value, a_at: Value, k_at: Value, y: Value, ly: Value,
    biased: Value, z: Value, z_at: Value, *, is_by_lane: bool = False,
) -> None:  # fmt: skip
    """A tile of ``accumulate_products`` with M rows."""
    has_bias, zeros = b.icmp_signed("!=", biased, INT(0)), ir.Constant(kind, [0.0] * kind.count)
    begin, y = b.select(has_bias, _load_vector(b, y, kind=kind), zeros), _offset_address(b, y, (ly, biased))
    sums = [_VectorAccumulator(b, kind, begin) for _ in range(M)]
    bases = [_offset_address(b, a, (_load_integer(b, a_at, m), 1)) for m in range(M)]
    with cgutils.for_range(b, number) as loop:
        row, k = (
            _load_vector(b, _offset_address(b, y, (ly, loop.index)), kind=kind),
            _load_integer(b, k_at, loop.index),
        )
        for base, total in zip(bases, sums, strict=True):
            pointer = b.gep(b.inttoptr(base, FLOAT.as_pointer()), [k], source_etype=FLOAT)
            if is_by_lane:
                total.add(b.load(b.bitcast(pointer, kind.as_pointer()), align=4, typ=kind), row)
            else:
                total.add(splat(b, b.load(pointer, typ=FLOAT), kind.count), row)
    for m, total in enumerate(sums):
        with b.if_then(b.icmp_signed("<", INT(m), rows), likely=True):
            target = _offset_address(b, z, (_load_integer(b, z_at, m), 1))
            with b.if_else(has_bias) as (overwrite, add):
                with overwrite:
                    _store_vector(b, total.value, target)
                with add:
                    _store_vector(b, b.fadd(_load_vector(b, target, kind=kind), total.value), target)


def _emit_add_scaled_tile(
    b: Builder, J: int, target: Value, t_at: Value, source: Value, s_at: Value, items: Value, factors: Value,
    number: Value,
) -> None:  # fmt: skip
    """A tile of ``add_scaled_pieces`` with J pieces."""
    targets, sources = (
        [_offset_address(b, base, (_load_integer(b, places, j), 1)) for j in range(J)]
        for base, places in ((target, t_at), (source, s_at))
    )
    sums = [_VectorAccumulator(b, SHORT, _load_vector(b, at, kind=SHORT)) for at in targets]
    with cgutils.for_range(b, number) as loop:
        item = _load_integer(b, items, loop.index)
        factor = splat(b, _load_float(b, _offset_address(b, factors, (loop.index, 1))), HALF)
        for j in range(J):
            sums[j].add(factor, _load_vector(b, _offset_address(b, sources[j], (item, 1)), kind=SHORT))
    for j in range(J):
        _store_vector(b, sums[j].value, targets[j])


def _emit_gather_scatter_tile(
    b: Builder, spreads: bool, V: int, number: Value, rows: Value, factors: Value, one: Value, many: Value
) -> None:
    """A tile of ``gather_or_scatter_rows`` with V vectors."""
    places = [_offset_address(b, one, (INT(LANES), j)) for j in range(V)]
    sums = [_VectorAccumulator(b, VECTOR, _load_vector(b, place)) for place in places]
    with cgutils.for_range(b, number) as loop:
        distance = b.load(b.inttoptr(_offset_address(b, rows, (loop.index, 1)), LANE.as_pointer()), typ=LANE)
        row = _offset_address(b, many, (b.zext(distance, INT), 1))
        factor = splat(b, _load_float(b, _offset_address(b, factors, (loop.index, 1))))
        for j, total in enumerate(sums):
            place = _offset_address(b, row, (INT(LANES), j))
            if spreads:
                _store_vector(b, _fma(b, factor, total.value, _load_vector(b, place)), place)
            else:
                total.add(factor, _load_vector(b, place))
    if not spreads:
        for total, place in zip(sums, places, strict=True):
            _store_vector(b, total.value, place)


def _load_float(b: Builder, address: Value) -> Value:
    return b.load(b.inttoptr(address, FLOAT.as_pointer()), typ=FLOAT)


def _load_integer(b: Builder, numbers: Value, i: int | Value) -> Value:
    """The i-th of the integers at this address."""
    i = INT(i) if isinstance(i, int) else i
    return b.load(b.inttoptr(b.add(numbers, b.shl(i, INT(3))), INT.as_pointer()), typ=INT)


def _emit_dot_product_tile(b: Builder, M: int, N: int, length: Value, x: Any, w: Any, z: Any) -> None:
    """A tile of ``add_dot_product_tile`` with M rows and N columns."""
    sums = [[_VectorAccumulator(b) for _ in range(N)] for _ in range(M)]
    rows, columns = (
        [_offset_address(b, base, (step, m)) for m in range(size)] for (base, step), size in ((x, M), (w, N))
    )

    def add(at: Value, mask: Value | None = None) -> None:
        xs, ws = (
            [_load_vector(b, _offset_address(b, p, (at, 1)), mask) for p in ps] for ps in (rows, columns)
        )
        for m in range(M):
            for n in range(N):
                sums[m][n].add(xs[m], ws[n])

    whole = b.and_(length, INT(-LANES))
    with cgutils.for_range_slice(b, INT(0), whole, INT(LANES)) as (at, _):
        add(at)
    with b.if_then(b.icmp_signed("<", whole, length)):
        add(whole, _first(b, b.sub(length, whole)))
    totals = _horizontal_sums(b, [total.value for row in sums for total in row])
    for m in range(M):
        place = _offset_address(b, z[0], (z[1], m))
        row = _shuffle_lanes(b, totals, totals, list(range(m * N, (m + 1) * N)))
        _store_vector(b, b.fadd(_load_vector(b, place, kind=row.type), row), place)


def _emit_gemm_tile(
    b: Builder, M: int, number: Value, a: Any, y: Any, c: Any, numbers: Any, mask: Value | None
) -> None:
    """A tile of ``gemm_tile`` with M rows."""
    (a, am, ak), (y, ly) = a, y
    sums = [_VectorAccumulator(b) for _ in range(M)]
    with cgutils.for_range(b, number) as loop:
        row = _load_vector(b, _offset_address(b, y, (ly, loop.index)), mask)
        for m in range(M):
            sums[m].add(splat(b, _load_float(b, _offset_address(b, a, (am, m), (ak, loop.index)))), row)
    _emit_scaled_update(b, sums, c, numbers, mask)


def _emit_scaled_update(
    b: Builder, sums: list[_VectorAccumulator], c: Any, numbers: Any, mask: Value | None
) -> None:
    """Target <- beta source + alpha sums, for vectors that are equally far apart."""
    (source, target, lc), (beta, alpha), M = c, numbers, len(sums)
    alpha, zero = splat(b, alpha), b.fcmp_ordered("==", beta, FLOAT(0.0))
    beta = splat(b, beta)
    places = [_offset_address(b, target, (lc, m)) for m in range(M)]
    with b.if_else(zero) as (overwrite, onto):
        with overwrite:
            for m in range(M):
                _store_vector(b, b.fmul(alpha, sums[m].value), places[m], mask)
        with onto:
            for m in range(M):
                old = b.fmul(beta, _load_vector(b, _offset_address(b, source, (lc, m)), mask))
                _store_vector(b, _fma(b, alpha, sums[m].value, old), places[m], mask)


class _VectorAccumulator:
    """A vector sum, which the compiler keeps in a register."""

    def __init__(self, b: Builder, kind: Any = VECTOR, begin: Value | None = None) -> None:
        self._b, self._kind, self._slot = b, kind, cgutils.alloca_once(b, kind)
        b.store(ir.Constant(kind, [0.0] * kind.count) if begin is None else begin, self._slot)

    def add(self, x: Value, y: Value) -> None:
        """Add x y, lane by lane."""
        self._b.store(_fma(self._b, x, y, self.value), self._slot)

    @property
    def value(self) -> Value:
        return self._b.load(self._slot, typ=self._kind)


def _call(b: Builder, name: str, result: ir.Type, *arguments: Value) -> Value:
    kind = ir.FunctionType(result, [a.type for a in arguments])
    return b.call(cgutils.get_or_insert_function(b.module, kind, name), arguments)


def _fma(b: Builder, x: Value, y: Value, z: Value) -> Value:
    return _call(b, f"llvm.fma.v{x.type.count}f32", x.type, x, y, z)


def _offset_address(b: Builder, address: Value, *steps: tuple[Value, int | Value]) -> Value:
    """An address plus the sum of (distance, times) steps, in numbers."""
    for distance, times in steps:
        times = INT(times) if isinstance(times, int) else times
        address = b.add(address, b.shl(b.mul(distance, times), INT(2)))
    return address


def _load_vector(b: Builder, address: Value, mask: Value | None = None, kind: Any = VECTOR) -> Value:
    """Load a vector; masked numbers are zero, and their memory is not read."""
    pointer = b.inttoptr(address, kind.as_pointer())
    if mask is None:
        return b.load(pointer, align=4, typ=kind)
    return _call(b, "llvm.masked.load.v16f32.p0", VECTOR, pointer, LANE(4), mask, ZEROS)


def load_partial_vector(b: Builder, address: Value, number: Value) -> Value:
    """Load so many numbers into a vector; the others are zero."""
    return _load_vector(b, address, _first(b, number))


def _store_vector(b: Builder, value: Value, address: Value, mask: Value | None = None) -> None:
    pointer = b.inttoptr(address, value.type.as_pointer())
    if mask is None:
        b.store(value, pointer, align=4)
    else:
        _call(b, "llvm.masked.store.v16f32.p0", ir.VoidType(), value, pointer, LANE(4), mask)


def splat(b: Builder, value: Value, lanes: int = LANES) -> Value:
    """A vector with this number in every lane."""
    kind = ir.VectorType(value.type, lanes)
    one = b.insert_element(ir.Constant(kind, ir.Undefined), value, LANE(0))
    return b.shuffle_vector(one, one, ir.Constant(ir.VectorType(LANE, lanes), [0] * lanes))


def _first(b: Builder, number: Value) -> Value:
    """The mask of the first ``number`` lanes."""
    lanes = ir.Constant(ir.VectorType(INT, LANES), list(range(LANES)))
    return b.icmp_signed("<", lanes, splat(b, number))


def _horizontal_sums(b: Builder, vectors: list[Value]) -> Value:
    """The sums of at most 16 vectors, one in each lane. A sum adds its upper half to the lower until one lane is left.

    The halves of two vectors share an addition, which takes a third of the instructions.
    """
    for half in (8, 4, 2, 1):
        low = [lane for lane in range(2 * LANES) if not lane & half]
        high = [lane + half for lane in low]
        pairs = itertools.zip_longest(vectors[::2], vectors[1::2], fillvalue=ZEROS)
        vectors = [b.fadd(_shuffle_lanes(b, x, y, low), _shuffle_lanes(b, x, y, high)) for x, y in pairs]
    return vectors[0]


def _shuffle_lanes(b: Builder, x: Value, y: Value, lanes: list[int]) -> Value:
    """Some lanes of two vectors, numbered through both."""
    return b.shuffle_vector(x, y, ir.Constant(ir.VectorType(LANE, len(lanes)), lanes))
