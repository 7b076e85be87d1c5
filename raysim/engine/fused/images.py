"""Convolutions on one client's batch, forward and backward, compiled by Numba.

Images are stored with adjacent channels. After pooling and ReLU most gradients are zero, so the backward pass lists the
others and sums only their contributions. The order of every sum is fixed (see ``tiles.py``).

``stages.py`` documents the fields of a stage and the tables.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from raysim.engine.fused import tiles
from raysim.engine.fused.activations import activate, activate_back
from raysim.engine.fused.arrays import address, copy, rows
from raysim.engine.fused.compile import inlined, inner
from raysim.engine.fused.tiles import LANES, PIECES, PLACES

responses: Any = tiles.responses
largest: Any = tiles.largest
add_scaled: Any = tiles.add_scaled  # Numba supplies their first argument


class Images(NamedTuple):
    """The network's convolutions, and memory for a batch and its gradients.

    Args:
        stages: [S].
        tables: tables of positions.
        kept: inputs and outputs of every stage for each example.
        at: for every number after max pooling, the place that it comes from.
        wide: biases, and filters with all outputs of a position side by side.
        filters: filters with all positions of an output side by side.
        changes: their gradients.
        z: outputs of a convolution.
        grad: gradient with respect to a stage's input.
        below: gradient with respect to a stage's output.
        items: positions for sums.
        factors: factors for sums.
        begin: where the items of each place or output begin.
        features: inputs of the linear layers.
        features_grad: their gradients.
    """

    stages: Any
    tables: Any
    kept: Any
    at: Any
    wide: Any
    filters: Any
    changes: Any
    z: Any
    grad: Any
    below: Any
    items: Any
    factors: Any
    begin: Any
    features: Any
    features_grad: Any


@inlined
def images_for(described, B, features):
    """Memory for batches of at most B examples."""
    stages, tables, sizes = described
    f4, own = np.float32, sizes[3]
    return Images(
        stages,
        tables,
        np.zeros((B, sizes[0]), f4),  # padding stays zero
        np.empty((B, sizes[1]), np.int32),
        np.zeros(sizes[2], f4),
        np.zeros(own, f4),
        np.empty(own, f4),
        np.empty(sizes[4], f4),
        np.empty(sizes[5], f4),
        np.empty(sizes[6], f4),
        np.empty((2, sizes[6]), np.int64),
        np.empty((2, sizes[6]), f4),
        np.empty(sizes[4] + 1, np.int64),
        np.empty((B, features), f4),
        np.empty((B, features), f4),
    )


@inner
def read_filters(stage, w, images):
    """Copy a stage's filters from the client's row, in both orders."""
    C, K, per = stage.channels, stage.kernel, stage.length // stage.channels
    wide = rows(images.wide, stage.wide, K * C + 1, stage.columns)
    end = stage.weight + stage.outputs * C * K
    for o in range(stage.outputs):
        wide[0, o] = w[end + o] if stage.bias else np.float32(0)
        own = rows(images.filters, stage.filters + o * stage.runs * stage.pitch, stage.runs, stage.pitch)
        for c in range(C):
            at = stage.weight + (o * C + c) * K
            for r in range(stage.runs):
                for i in range(per):
                    value = w[at + r * per + i]
                    own[r, i * C + c] = value
                    wide[1 + (r * per + i) * C + c, o] = value


@inner
def write_filters(stage, images, source, target, beta, alpha):
    """Target <- beta source + alpha gradient, for a stage's filters."""
    C, K, per = stage.channels, stage.kernel, stage.length // stage.channels
    for o in range(stage.outputs):
        own = rows(images.changes, stage.filters + o * stage.runs * stage.pitch, stage.runs, stage.pitch)
        for c in range(C):
            at = stage.weight + (o * C + c) * K
            for r in range(stage.runs):
                for i in range(per):
                    j = at + r * per + i
                    target[j] = alpha * own[r, i * C + c] + (beta * source[j] if beta != 0 else np.float32(0))


@inner
def convolve(stage, images, x_at):
    """Apply a stage's filters to the image at this address."""
    tables, O = address(images.tables), stage.columns
    w, z = address(images.wide) + 4 * stage.wide, address(images.z)
    for o in range(0, O, LANES):
        for p in range(0, stage.places, PLACES):
            window, to = tables + 8 * (stage.window + p), z + 4 * (p * O + o)
            run = tables + 8 * stage.run
            responses(O - o, window, x_at, run, stage.runs, stage.length, w + 4 * o, O, to)


@inner
def pool(stage, images, h, at):
    """Keep the largest outputs of a convolution, and the places where they are."""
    z, tables, O = address(images.z), address(images.tables) + 8 * stage.largest_of, stage.outputs
    h, at = address(h), address(at)
    for q in range(stage.pooled):  # writes past the end of a row are overwritten by the next row
        places, row = tables + 8 * q * stage.of, 4 * q * O
        largest(stage.columns, places, stage.of, z, stage.columns, h + row, at + row)


@inner
def pass_on(stage, tables, h, target):
    """Write the outputs of a stage, or their means, where the next layer reads them."""
    O, share = stage.outputs, np.float32(1) / np.float32(stage.mean)
    for a in range(stage.kept):
        to, begin = tables[stage.next + a], stage.mean_of + a * stage.mean
        if stage.apart == 1 and stage.mean == 1:
            copy(h[tables[begin]], target[to : to + O])
            continue
        for o in range(O):
            total = h[tables[begin], o]
            for i in range(1, stage.mean):
                total += h[tables[begin + i], o]
            target[to + o * stage.apart] = total * share


@inner
def pass_back(stage, tables, grad, below):
    """Compute the gradient of a stage's outputs from that of the next layer's inputs."""
    O, share = stage.outputs, np.float32(1) / np.float32(stage.mean)
    if stage.mean > 1:
        below[:] = 0
    for a in range(stage.kept):
        to, begin = tables[stage.next + a], stage.mean_of + a * stage.mean
        if stage.apart == 1 and stage.mean == 1:
            copy(grad[to : to + O], below[tables[begin]])
            continue
        for i in range(stage.mean):
            p = tables[begin + i]
            for o in range(O):
                value = grad[to + o * stage.apart] * share
                below[p, o] = value if stage.mean == 1 else below[p, o] + value


@inner
def list_by_output(stage, images, at, below):
    """List the gradients of each output that are not zero, with the place of each."""
    place, factor, begin = images.items[0], images.factors[0], images.begin
    n, one, none = np.uint64(0), np.uint64(1), np.uint64(0)  # unsigned, so that Numba need not look for n < 0
    for o in range(stage.outputs):
        begin[o] = n
        for q in range(stage.pooled):
            place[n], factor[n] = at[q, o], below[q, o]
            n += one if below[q, o] != 0 else none
    begin[stage.outputs] = n


@inner
def add_filters(stage, images, x_at):
    """Add the gradient with respect to a stage's filters: for each output, the sum of the windows that were listed."""
    place, window, begin = images.items[0], images.items[1], images.begin
    for n in range(begin[stage.outputs]):
        window[n] = images.tables[stage.window + place[n]]
    tables, size = address(images.tables), stage.runs * stage.pitch
    for o in range(stage.outputs):
        target, n = address(images.changes) + 4 * (stage.filters + o * size), begin[o]
        for j in range(0, stage.pieces, PIECES):
            t_at, s_at = tables + 8 * (stage.filter_piece + j), tables + 8 * (stage.image_piece + j)
            items, factors = address(window) + 8 * n, address(images.factors) + 4 * n
            add_scaled(stage.pieces - j, target, t_at, x_at, s_at, items, factors, begin[o + 1] - n)


@inner
def add_inputs(stage, images):
    """Compute the gradient with respect to a stage's input: at each place, the sum of the filters that were listed."""
    place, own, size = images.items[0], images.items[1], stage.runs * stage.pitch
    factor, sorted_factor, begin = images.factors[0], images.factors[1], images.begin
    number, ends = begin[stage.outputs], begin[stage.outputs + 1 :]
    ends[: stage.places + 1] = 0
    for n in range(number):
        ends[place[n] + 1] += 1
    for p in range(stage.places):
        ends[p + 1] += ends[p]
    for o in range(stage.outputs):
        for n in range(begin[o], begin[o + 1]):
            i = ends[place[n]]
            own[i], sorted_factor[i] = o * size, factor[n]
            ends[place[n]] = i + 1
    images.grad[: stage.h - stage.x] = 0
    tables, source, n = address(images.tables), address(images.filters) + 4 * stage.filters, 0
    for p in range(stage.places):
        if ends[p] > n:
            target = address(images.grad) + 4 * images.tables[stage.window + p]
            for j in range(0, stage.pieces, PIECES):
                t_at, s_at = tables + 8 * (stage.image_piece + j), tables + 8 * (stage.filter_piece + j)
                items, factors = address(own) + 8 * n, address(sorted_factor) + 4 * n
                add_scaled(stage.pieces - j, target, t_at, source, s_at, items, factors, ends[p] - n)
            n = ends[p]


@inner
def look(images, w, x):
    """Write the inputs of the linear layers for the images x, [B, >= I]."""
    stages, tables, features = images.stages, images.tables, images.features[: len(x)]
    # The first table lists the pixels.
    last, pixels, C = len(stages) - 1, stages[0].window, stages[0].channels
    for s in range(len(stages)):
        read_filters(stages[s], w, images)
    for i in range(len(x)):
        kept = images.kept[i]
        for p in range(pixels):
            pixel = kept[tables[p] : tables[p] + C]
            for c in range(C):
                pixel[c] = x[i, c * pixels + p]
        for s in range(len(stages)):
            stage = stages[s]
            Q, O = stage.pooled, stage.outputs
            h = rows(kept, stage.h, Q, O)
            convolve(stage, images, address(kept) + 4 * stage.x)
            pool(stage, images, h, rows(images.at[i], stage.at, Q, O))
            activate(stage.activation, h, O)
            pass_on(stage, tables, h, features[i] if s == last else kept[stages[s + 1].x :])


@inner
def look_back(images, source, target, beta, alpha, B):
    """Target <- beta source + alpha gradient for the parameters of the convolutions, after a backward pass to them."""
    stages, tables, changes = images.stages, images.tables, images.changes
    last = len(stages) - 1
    changes[:] = 0
    for i in range(B):
        kept = images.kept[i]
        for back in range(len(stages)):
            s = last - back
            stage = stages[s]
            Q, O, end = stage.pooled, stage.outputs, stage.filters + stage.outputs * stage.runs * stage.pitch
            at, below = rows(images.at[i], stage.at, Q, O), rows(images.below, 0, Q, O)
            pass_back(stage, tables, images.features_grad[i] if s == last else images.grad, below)
            activate_back(stage.activation, rows(kept, stage.h, Q, O), below, O)
            bias = changes[end : end + O]
            for q in range(Q):
                for o in range(O):
                    bias[o] += below[q, o]
            list_by_output(stage, images, at, below)
            add_filters(stage, images, address(kept) + 4 * stage.x)
            if s:
                add_inputs(stage, images)
    for s in range(len(stages)):
        stage = stages[s]
        write_filters(stage, images, source, target, beta, alpha)
        if stage.bias:
            begin, end = stage.filters + stage.outputs * stage.runs * stage.pitch, stage.weight
            end += stage.outputs * stage.channels * stage.kernel
            for o in range(stage.outputs):
                old = beta * source[end + o] if beta != 0 else np.float32(0)
                target[end + o] = alpha * changes[begin + o] + old
