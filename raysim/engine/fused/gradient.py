"""Loss and gradient of a network on one client's batch, compiled by Numba: linear layers, after convolutions or not.

The order of every sum is fixed (see ``tiles.py``).

Shape letters: B examples, I and O a layer's inputs and outputs, L layers, P parameters.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import float32, int64

from raysim.engine.fused import tiles
from raysim.engine.fused.activations import RELU, activate, activate_back
from raysim.engine.fused.arrays import address
from raysim.engine.fused.compile import inner, separate
from raysim.engine.fused.exponential import exp, log
from raysim.engine.fused.front import look, look_back
from raysim.engine.fused.tiles import DOTS, LANES, MARKS, ROWS, RUN

dots: Any = tiles.dots
marks: Any = tiles.marks
sparse_mixture: Any = tiles.sparse_mixture
prefetch: Any = tiles.prefetch
mixtures: Any = tiles.mixtures  # Numba supplies their first argument
PANEL, STRIP = 1024, 32  # columns and rows at a time, which fix the order of sums
SPARSE = 128  # zeros are skipped in a multiple of this many columns, whatever the width of a tile
BATCH = 24  # examples at a time, whose inputs stay in the second-level cache


@separate(*[int64] * 8)
def multiply(B, I, O, x, lx, w, z, lz):
    """Z <- z + x w^T for x [B, I], contiguous w [O, I] and z [B, O], given as in ``tiles.py``."""
    M, N = DOTS
    for first in range(0, B, BATCH):
        last = min(B, first + BATCH)
        for o in range(0, O, N):
            for p in range(0, I, PANEL):
                for b in range(first, last, M):
                    x_b, w_o, z_b = x + 4 * (b * lx + p), w + 4 * (o * I + p), z + 4 * (b * lz + o)
                    dots(min(M, last - b), min(N, O - o), min(PANEL, I - p), x_b, lx, w_o, I, z_b, lz)


@inner
def load_ahead(coming, number, turn, turns, column, columns):
    """Start to load some columns of every ``turns``-th row into the cache; arguments as for ``mix``."""
    while turn < number:
        for i in range(column, column + columns, LANES):
            prefetch(coming, turn, i)
        turn += turns


@separate(*[int64] * 11, float32, float32, *[int64] * 3)
def mix(M, K, I, a, am, ak, y, ly, source, target, lt, beta, alpha, sparse, coming, number):
    """Target <- beta source + alpha a y for a [M, K], y [K, I] and the others [M, I].

    Each matrix is an address and the distance to the next row (for a, also to the next column). With ``sparse`` the
    zeros in a are skipped, which does not change sums of finite numbers. ``coming`` is the address of the addresses of
    a ``number`` of rows [I], which are loaded into the cache meanwhile.
    """
    skipping = I - I % SPARSE if sparse else 0
    for k in range(0, K, STRIP):
        rows, old, scale = min(STRIP, K - k), target if k else source, np.float32(1) if k else beta
        a_k, y_k, ahead = a + 4 * k * ak, y + 4 * k * ly, 0 if k else number
        for first in range(0, M if skipping else 0, MARKS):
            marked = marks(min(MARKS, M - first), rows, a_k + 4 * first * am, am, ak)
            for i in range(0, skipping, RUN):
                for m in range(first, min(M, first + MARKS)):
                    load_ahead(coming, ahead, m, M, i, RUN)
                    s, t = old + 4 * (m * lt + i), target + 4 * (m * lt + i)
                    sparse_mixture(
                        marked, m - first, a_k + 4 * m * am, ak, y_k + 4 * i, ly, s, t, scale, alpha
                    )
        for p in range(skipping, I, PANEL):
            for m in range(0, M, ROWS):
                for i in range(p, min(I, p + PANEL), LANES):
                    load_ahead(coming, ahead, m // ROWS, -(-M // ROWS), i, LANES)
                    a_mk, s, t = a_k + 4 * m * am, old + 4 * (m * lt + i), target + 4 * (m * lt + i)
                    mixtures(
                        min(ROWS, M - m), I - i, rows, a_mk, am, ak, y_k + 4 * i, ly, s, t, lt, scale, alpha
                    )


@inner
def backpropagate(z, w, below, shape, sparse=0):
    """Below <- z w for z [B, >= O], contiguous w [O, I] and below [B, >= I]; ``sparse`` is as in ``mix``."""
    (B, O, I), to, zero, one = shape, address(below), np.float32(0), np.float32(1)
    mix(B, O, I, address(z), z.shape[1], 1, address(w), I, to, to, below.shape[1], zero, one, sparse, 0, 0)


@inner
def accumulate_weight(z, h, source, target, shape, beta, alpha, sparse=0, coming: Any = 0, number=0):
    """Target <- beta source + alpha z^T h for z [B, >= O], h [B, >= I], and contiguous source and target [O, I].

    The last three arguments are as in ``mix``.
    """
    (B, O, I), old, new = shape, address(source), address(target)
    a, ak, y, ly = address(z), z.shape[1], address(h), h.shape[1]
    mix(O, B, I, a, 1, ak, y, ly, old, new, I, beta, alpha, sparse, coming, number)


@inner
def cross_entropy(out, label_B, O):
    """Mean loss of a batch; the first O columns of the outputs are overwritten with its gradient."""
    B, total = len(out), 0.0
    for i in range(B):
        largest, mass = np.float64(out[i, 0]), 0.0
        for j in range(1, O):
            largest = max(largest, np.float64(out[i, j]))
        total += largest - out[i, label_B[i]]
        for j in range(O):
            part = exp(out[i, j] - largest)
            out[i, j] = part
            mass += part
        total += log(mass)
        for j in range(O):
            out[i, j] /= np.float32(mass * B)
        out[i, label_B[i]] -= np.float32(1) / np.float32(B)
    return total / B


@inner
def squared_error(out, y_BO, O):
    """Half the mean squared distance of a batch; the outputs are overwritten with its gradient."""
    B, total = len(out), 0.0
    for i in range(B):
        for j in range(O):
            apart = out[i, j] - y_BO[i, j]
            total += 0.5 * np.float64(apart) * apart
            out[i, j] = apart / np.float32(B)
    return total / B


@inner
def mean_loss(out, label_B, y_BO, O):
    """Mean loss of a batch with labels or with targets; the outputs are overwritten with its gradient."""
    return cross_entropy(out, label_B, O) if len(label_B) else squared_error(out, y_BO, O)


@inner
def forward(layers, w, x, outputs):
    """Write the outputs of every layer for the inputs x, [B, >= I]."""
    B, h = len(x), x
    for l in range(len(layers)):
        I, O, bias, kind, at = layers[l]
        z, begin = outputs[l, :B], at + I * O
        for i in range(B):
            for j in range(O):
                z[i, j] = w[begin + j] if bias else np.float32(0)
        multiply(B, I, O, address(h), h.shape[1], address(w) + 4 * at, address(z), z.shape[1])
        activate(kind, z, O)
        h = z


@inner
def backward(layers, front, w, source, target, beta, alpha, x, own):
    """Target <- beta source + alpha gradient, where ``own`` has the loss's gradient in place of the last outputs."""
    outputs, grads, coming = own
    B, L = len(x), len(layers)
    z = outputs[L - 1, :B]
    for back in range(L):
        l = L - 1 - back
        I, O, bias, kind, at = layers[l]
        shape, sparse = (B, O, I), int(kind == RELU)  # about half of z is zero then
        h, below = (outputs[l - 1, :B], grads[l, :B]) if l else (x, z)
        if l:  # before the weight can change
            backpropagate(z, w[at:], below, shape, sparse)
        elif front is not None:
            backpropagate(z, w[at:], front.features_grad[:B], shape, sparse)
        ahead = len(coming) if l == 0 and front is None else 0
        accumulate_weight(z, h, source[at:], target[at:], shape, beta, alpha, sparse, address(coming), ahead)
        if bias:
            add_rows(source[at + I * O :], target[at + I * O : at + I * O + O], beta, alpha, z)
        if l:
            activate_back(layers[l - 1, 3], h, below, I)
        z = below


@inner
def add_rows(source, target, beta, alpha, z):
    """Target <- beta source + alpha times the sum of z's rows, for the first columns, as many as the target has."""
    for j in range(len(target)):
        total = np.float32(0)
        for i in range(len(z)):
            total += z[i, j]
        target[j] = alpha * total + (beta * source[j] if beta != 0 else np.float32(0))


@inner
def accumulate(layers, front, w, source, target, beta, alpha, batch, own):
    """Target <- beta source + alpha gradient at the parameters w; returns the batch's mean loss.

    Args:
        layers: [L, 5]: inputs, outputs, 1 for a bias, activation, and position of the weight in the parameters.
        front: the layers before them (see ``front.py``).
        w: parameters, [P].
        source: [P]; w, source and target may be the same memory.
        target: [P].
        beta: factor of the source.
        alpha: factor of the gradient.
        batch: inputs [B, >= I], and labels [B] or targets [B, O]; the other is empty.
        own: memory for the outputs of every layer and their gradients, [L, >= B, >= widest] each; and the
            addresses of the next batch's inputs, which are loaded into the cache meanwhile.
    """
    x, label, y = batch
    if front is not None:
        look(front, w, x)
        x = front.features[: len(x)]
    forward(layers, w, x, own[0])
    loss = mean_loss(own[0][len(layers) - 1, : len(x)], label, y, layers[-1, 1])
    backward(layers, front, w, source, target, beta, alpha, x, own)
    if front is not None:
        look_back(front, source, target, beta, alpha, len(x))
    return loss


@inner
def spread(width):
    """Numbers from one row to the next, such that rows do not all map to the same sets of a cache."""
    lines = -(-width // LANES)
    return LANES * (lines + (lines % 16 == 0))
