"""Convolutions of images whose channels are adjacent, alone or with the max pooling after them.

The kernels contain no geometry: filters, strides and padding only decide which positions the tables list. After max
pooling most gradients are zero, so that backward pass lists the others and sums only their contributions. The order of
every sum is fixed (see ``tiled_matmul.py``). In a convolution with groups, filters have zeros for the other groups'
channels.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Convolution, Pooling
from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import clear, integers_at, numbers_at, positions_at
from raysim._clients.numba_kernels.compile import inner
from raysim._clients.numba_kernels.forward_backward import (
    add_gradient,
    example_address,
    example_buffer_view,
    kernel,
    parameter_address,
    record,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.layers.pooling import max_pool_fields, pool
from raysim._clients.numba_kernels.program_builder import (
    Buffer,
    ProgramBuilder,
    channels_last,
    round_up_to_multiple,
)
from raysim._clients.numba_kernels.tiled_matmul import HALF, LANES, PIECES, PLACES, TALL

products: Any = tiled_matmul.accumulate_products
add_rows: Any = tiled_matmul.add_rows
add_scaled: Any = tiled_matmul.add_scaled_pieces  # Numba supplies their first argument

CONVOLUTION = record(
    "outputs places padded kernel weights runs pitch weight bias "
    "window reads run pixel down_window down_pixel count change_row "
    "panels panel_of filters filter_of changes change_of biases "
    "pooled of windows origins z pieces image_piece filter_piece items factors begins"
)
"""Sizes, tables and memory of a convolution.

outputs, places  channels and pixels of the output
padded           numbers in the input
kernel           numbers in a filter: ``runs`` of numbers that are adjacent in the input, ``pitch`` apart in ``filters``
weights          numbers in torch's filters
window, pixel    for each place: the first number that filters read, and where its outputs begin
down_...         the same with places ordered down the columns, so that neighbours write to different numbers
reads, run       where each number of a filter and each run is, from the window's first
count            0, 1, 2, ...
panels           the biases and filters of 16 outputs side by side, then the next 16
filters          the filters one after the other
changes          their gradient: like ``filters`` with pooling, otherwise a ``change_row`` for each number of a filter
..._of           where each weight in torch's order is in these three
biases           the gradient of the biases
pooled ... z     see ``pooling.py``, and memory for the outputs before pooling; ``of`` is 0 without pooling
..._piece        where each piece of 8 numbers of a filter is, in the input and in ``filters``
items ... begins memory for the lists of gradients that are not zero
"""
STRIP = 128
"""Places whose share of the filters' gradient is summed at once, while their numbers are in the first-level cache."""


def add_convolution_stage(
    builder: ProgramBuilder, stage: Convolution, pooling: Pooling | None = None
) -> None:
    """Add a convolution, and max pooling after it."""
    C, O, Q, kernel_RK = stage.channels, stage.outputs, len(stage.window_Q), stage.kernel_RK
    add_reorder_stage(builder, (np.arange(C)[:, None] + C * stage.inside_N).reshape(-1), C * stage.padded)
    builder.last.x.each = True
    if (np.diff(kernel_RK) != 1).any():  # with dilation, each pixel is a run
        kernel_RK = kernel_RK.reshape(-1, 1)
    run, length, K = C * kernel_RK[:, 0], C * kernel_RK.shape[1], C * kernel_RK.size
    pitch, columns, piece = (
        round_up_to_multiple(length, HALF),
        round_up_to_multiple(O, HALF),
        np.arange(0, length, HALF),
    )
    o_O1, k_GK = np.arange(O)[:, None], channels_last(C, kernel_RK.size).reshape(stage.groups, -1)
    k_OK = k_GK.repeat(O // stage.groups, 0)
    filter_OK = (o_O1 * len(run) + k_OK // length) * pitch + k_OK % length
    down_Q = np.arange(Q).reshape(-1, stage.across).T.reshape(-1)
    rows = {
        "window": C * stage.window_Q, "pixel": O * np.arange(Q), "reads": run[:, None] + np.arange(length),
        "down_window": C * stage.window_Q[down_Q], "down_pixel": O * down_Q, "change_row": columns * np.arange(K),
        "image_piece": run[:, None] + piece, "filter_piece": pitch * np.arange(len(run))[:, None] + piece,
    }  # fmt: skip
    weights = {
        "panel_of": (o_O1 // LANES * (K + 1) + 1 + k_OK) * LANES + o_O1 % LANES,
        "filter_of": filter_OK,
        "change_of": filter_OK if pooling else k_OK * columns + o_O1,
    }
    pooled = max_pool_fields(pooling) if pooling else {"pooled": Q, "of": 0, "windows": 0, "origins": 0}
    listed = O * pooled["pooled"] if pooling else 0
    builder.add(
        CONVOLUTION, conv_forward, pooled_conv_backward if pooling else dense_conv_backward,
        builder.values(channels_last(O, pooled["pooled"])),
        outputs=O, places=Q, padded=C * stage.padded, kernel=K, runs=len(run), pitch=pitch, weight=stage.weight,
        bias=stage.bias, weights=stage.weights, run=run, count=np.arange(O), pieces=len(run) * len(piece),
        panels=Buffer(round_up_to_multiple(O, LANES) * (K + 1)), filters=Buffer(O * len(run) * pitch),
        changes=Buffer(columns * len(run) * pitch), biases=Buffer(O), z=Buffer(O * Q if pooling else 0),
        items=Buffer(4 * listed + 2), factors=Buffer(2 * listed), begins=Buffer(2 * (O + Q + 2)), **pooled,
        # Tiles read a few entries beyond the last, where they must find that one again.
        **{name: np.pad(table.reshape(-1), (0, PIECES), "edge") for name, table in rows.items()},
        **{name: table.astype(np.uint32) for name, table in weights.items()},
    )  # fmt: skip


@inner
def _tiled_products(M, N, K, a, a_at, k_at, y, ly, apart, biased, z, z_at):
    """``tiles.accumulate_products`` for M rows and N columns; y's next 16 columns are ``apart`` numbers further.

    The last columns come first, since what they write beyond a row is overwritten by the next row's first.
    """
    for n in range((N - 1) // LANES, -1, -1):
        columns = N - n * LANES
        rows, y_n, z_n = TALL if columns > HALF else PLACES, y + 4 * n * apart, z + 4 * n * LANES
        for m in range(0, M, rows):
            products(M - m, columns, K, a, a_at + 8 * m, k_at, y_n, ly, biased, z_n, z_at + 8 * m)


@inner
def _scatter_weights(w, positions, target):
    position = positions_at(positions, len(w))
    for j in range(len(w)):
        target[position[j]] = w[j]


@kernel(CONVOLUTION)
def conv_forward(stage, now, i):
    """Apply the filters, which the first example copies from the client's row."""
    O, K, panel = stage.outputs, stage.kernel, LANES * (stage.kernel + 1)
    if i == 0:
        w = numbers_at(parameter_address(now, stage.weight), stage.weights)
        panels = example_buffer_view(now, stage.panels, 0, O * panel)
        _scatter_weights(w, stage.panel_of, panels)
        if stage.passes:
            _scatter_weights(w, stage.filter_of, example_buffer_view(now, stage.filters, 0, O * K))
        for o in range(O if stage.bias != NONE else 0):
            panels[o // LANES * panel + o % LANES] = numbers_at(parameter_address(now, stage.bias), O)[o]
    x, z, filters = (
        example_address(now, stage.x, i),
        example_address(now, stage.z if stage.of else stage.y, i),
        example_address(now, stage.panels, 0),
    )
    _tiled_products(
        stage.places, O, K, x, stage.window, stage.reads, filters, LANES, panel, 1, z, stage.pixel
    )
    if stage.of:
        pool(stage, O, z, example_address(now, stage.y, i), example_address(now, stage.origins, i))


@inner
def _begin_backward(stage, now, i):
    """Clear the gradients that this example is the first to add to, and add that of the biases."""
    O, biases = stage.outputs, example_buffer_view(now, stage.biases, 0, stage.outputs)
    if i == 0:
        clear(example_buffer_view(now, stage.changes, 0, -(-O // HALF) * HALF * stage.runs * stage.pitch))
        clear(biases)
    if stage.passes:
        clear(example_buffer_view(now, stage.dx, i, stage.padded))
    if stage.trains_bias:
        add_rows(O, stage.pooled, example_address(now, stage.dy, i), example_address(now, stage.biases, 0))


@inner
def _apply_weight_gradient(stage, now, i):
    """After the last example: target <- beta source + alpha gradient."""
    if i + 1 < now.examples:
        return
    size, beta, alpha = stage.weights, now.beta, now.alpha
    changes, position = example_buffer_view(now, stage.changes, 0, size), positions_at(stage.change_of, size)
    source, target = (
        numbers_at(now.source + 4 * stage.weight, size),
        numbers_at(now.target + 4 * stage.weight, size),
    )
    for j in range(size if stage.trains_weight else 0):
        target[j] = alpha * changes[position[j]] + (beta * source[j] if beta != 0 else np.float32(0))
    for o in range(stage.outputs if stage.trains_bias else 0):
        add_gradient(now, stage.bias + o, example_buffer_view(now, stage.biases, 0, stage.outputs)[o])


@kernel(CONVOLUTION)
def dense_conv_backward(stage, now, i):
    """Both gradients as products of matrices."""
    _begin_backward(stage, now, i)
    O, Q, x, dy = (
        stage.outputs,
        stage.places,
        example_address(now, stage.x, i),
        example_address(now, stage.dy, i),
    )
    changes, size = example_address(now, stage.changes, 0), stage.runs * stage.pitch
    for q in range(0, Q if stage.trains_weight else 0, STRIP):
        window, dy_q = stage.window + 8 * q, dy + 4 * q * O
        _tiled_products(
            stage.kernel, O, min(STRIP, Q - q), x, stage.reads, window, dy_q, O, LANES, 0, changes, stage.change_row
        )  # fmt: skip
    for r in range(stage.runs if stage.passes else 0):
        filters = example_address(now, stage.filters + r * stage.pitch, 0)
        dx = example_address(now, stage.dx, i) + 4 * integers_at(stage.run, stage.runs)[r]
        _tiled_products(
            Q,
            stage.pitch,
            O,
            dy,
            stage.down_pixel,
            stage.count,
            filters,
            size,
            LANES,
            0,
            dx,
            stage.down_window,
        )
    _apply_weight_gradient(stage, now, i)


@kernel(CONVOLUTION)
def pooled_conv_backward(stage, now, i):
    """Both gradients from the outputs' gradients that are not zero."""
    _begin_backward(stage, now, i)
    O, most = stage.outputs, stage.outputs * stage.pooled
    place, factor = (
        integers_at(example_address(now, stage.items, 0), most),
        example_buffer_view(now, stage.factors, 0, most),
    )
    begins = integers_at(example_address(now, stage.begins, 0), O + 1)
    origins, dy = (
        positions_at(example_address(now, stage.origins, i), most),
        example_buffer_view(now, stage.dy, i, most),
    )
    n, one, none = np.uint64(0), np.uint64(1), np.uint64(0)  # unsigned, so that Numba need not look for n < 0
    for o in range(O):
        begins[o], j = n, np.uint64(o)
        for _ in range(stage.pooled):
            place[n], factor[n] = origins[j], dy[j]
            n += one if dy[j] != 0 else none
            j += np.uint64(O)
    begins[O] = n
    if stage.trains_weight:
        _add_filter_gradient(stage, now, example_address(now, stage.x, i), place, begins)
    if stage.passes:
        _add_input_gradient(stage, now, example_address(now, stage.dx, i), place, begins)
    _apply_weight_gradient(stage, now, i)


@inner
def _add_filter_gradient(stage, now, x, place, begins):
    """Add the gradient of the filters: for each output, the sum of the windows that are listed."""
    items, window = (
        example_address(now, stage.items + 2 * len(place), 0),
        integers_at(stage.window, stage.places),
    )
    own = integers_at(items, len(place))
    for n in range(begins[stage.outputs]):
        own[n] = window[np.uint64(place[n])]
    for o in range(stage.outputs):
        target, n = example_address(now, stage.changes + o * stage.runs * stage.pitch, 0), begins[o]
        for j in range(0, stage.pieces, PIECES):
            t_at, s_at, factors = (
                stage.filter_piece + 8 * j,
                stage.image_piece + 8 * j,
                example_address(now, stage.factors + n, 0),
            )
            add_scaled(stage.pieces - j, target, t_at, x, s_at, items + 8 * n, factors, begins[o + 1] - n)


@inner
def _add_input_gradient(stage, now, dx, place, begins):
    """Add the gradient of the input: at each place, the sum of the filters that are listed."""
    O, Q, most = stage.outputs, stage.places, len(place)
    items, factors = (
        example_address(now, stage.items + 2 * most, 0),
        example_address(now, stage.factors + most, 0),
    )
    own, factor, sorted_factor = (
        integers_at(items, most),
        example_buffer_view(now, stage.factors, 0, most),
        numbers_at(factors, most),
    )
    ends, window = (
        integers_at(example_address(now, stage.begins + 2 * (O + 1), 0), Q + 1),
        integers_at(stage.window, Q),
    )
    for q in range(Q + 1):
        ends[q] = 0
    for n in range(begins[O]):
        ends[place[n] + 1] += 1
    for q in range(Q):
        ends[q + 1] += ends[q]
    for o in range(O):
        for n in range(begins[o], begins[o + 1]):
            j = ends[place[n]]
            own[j], sorted_factor[j] = o * stage.runs * stage.pitch, factor[n]
            ends[place[n]] = j + 1
    filters, n = example_address(now, stage.filters, 0), 0
    for q in range(Q):
        for j in range(0, stage.pieces if ends[q] > n else 0, PIECES):
            target, t_at, s_at = dx + 4 * window[q], stage.image_piece + 8 * j, stage.filter_piece + 8 * j
            add_scaled(
                stage.pieces - j, target, t_at, filters, s_at, items + 8 * n, factors + 4 * n, ends[q] - n
            )
        n = ends[q]
