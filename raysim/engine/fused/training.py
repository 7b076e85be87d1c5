"""Local training client by client, compiled by Numba. Each client's data and parameters stay in the core's cache.

These functions release Python's global interpreter lock. Shape letters: N examples of all clients, C clients here, K
steps, B examples of a batch, I and O a layer's inputs and outputs, L layers, P parameters.
"""

from __future__ import annotations

import numpy as np

from raysim.engine.fused.arrays import address, copy, numbers_at
from raysim.engine.fused.compile import inlined, inner, kept
from raysim.engine.fused.front import memory_for
from raysim.engine.fused.gradient import backward, forward, mean_loss, spread
from raysim.engine.fused.steps import PLAIN, VELOCITY, step

TOGETHER = 96
"""Examples of clients with the same model that ``sum_gradients`` takes at once, unless one client has more."""
AHEAD = 64
"""Rows of the next model's first layer that it loads into the cache meanwhile."""


@inlined
def room_for(layers, examples, B):
    """Memory for B examples, and for their outputs and gradients in every layer."""
    (x_NI, label_N, y_NO), f4, widest = examples, np.float32, 0
    for l in range(len(layers)):
        widest = max(widest, layers[l, 1])
    size, label = (len(layers), B, spread(widest)), np.empty(B if len(label_N) else 0, np.int64)
    room = np.empty((B, spread(x_NI.shape[1])), f4), label, np.empty((B, y_NO.shape[1]), f4)
    return room, (np.empty(size, f4), np.empty(size, f4))


@inner
def gather(examples, places, room, first):
    """Copy the examples at these positions into a batch's memory, from its row ``first`` on."""
    (x_NI, label_N, y_NO), (x, label, y) = examples, room
    for i in range(len(places)):
        copy(x_NI[places[i]], x[first + i, : x_NI.shape[1]])
        if len(label):
            label[first + i] = label_N[places[i]]
        else:
            copy(y_NO[places[i]], y[first + i])


@inner
def locate(x_NI, places, address_B, first):
    """Write the addresses of the inputs at these positions, from entry ``first`` on; return where they end."""
    for i in range(len(places)):
        address_B[first + i] = address(x_NI[places[i]])
    return first + len(places)


@inlined
def row_of(rows, c):
    """Client c's row, of rows for each client or of rows that clients use in turn; empty if there are none."""
    return rows[c % len(rows)] if len(rows) else rows.reshape(-1)


@kept
def train(layers, before, examples, batches, rows, formula, term, pull, loss_C, part):
    """Take all steps of some clients.

    Args:
        layers: see ``accumulate``.
        before: the layers before the linear ones: convolutions as ``describe`` in ``stages.py`` returns them, a
            ``Table`` of ``tokens.py``, or None.
        examples: inputs [N, I], and labels [N] or targets [N, O]; the other is empty.
        batches: examples of each step, [K, C, B]; their number, [C, K]; and number of steps of each client, [C].
        rows: x, [C, >= P], receives the trained rows. With the address of the row that each client starts from, [C], x
            receives the change from it instead. Both moments are rows like x, or empty if all clients start with the
            last entry, [2, P].
        formula: the rule; lr and its numbers for every client, [C, 5]; and earlier steps, [C], for bias correction, or
            empty for no correction.
        term: s for every client, [C], and rows b.
        pull: strength a and rows z of a move x <- x + a (z - x) after every step; no rows for no move.
        loss_C: receives the sum of each client's losses.
        part: the clients begin..end-1.
    """
    (index_KCB, size_CK, steps_C), (x_CP, start_C, first, second, fresh_2P) = batches, rows
    (rule, numbers_C5, taken_C), (s_C, linear), (strength, towards) = formula, term, pull
    (K, _, B), P = index_KCB.shape, fresh_2P.shape[1]
    room, own = room_for(layers, examples, B)
    grad_P, coming_B = np.empty(P, np.float32), np.empty(B, np.int64)
    memory_before = memory_for(before, B, layers[0, 0])
    own_2P = np.empty_like(fresh_2P)
    for c in range(part[0], part[1]):
        w, b, z = x_CP[c, :P], row_of(linear, c), row_of(towards, c)
        begin = numbers_at(start_C[c], P) if len(start_C) else w[:0]
        if rule != PLAIN and len(first) == 0:
            copy(fresh_2P[0], own_2P[0])
        if rule > VELOCITY and len(second) == 0:
            copy(fresh_2P[1], own_2P[1])
        moments = first[c, :P] if len(first) else own_2P[0], second[c, :P] if len(second) else own_2P[1]
        lr, numbers = numbers_C5[c, 0], numbers_C5[c, 1:]
        single = rule == PLAIN and steps_C[c] == 1 and len(z) == 0  # then the change is written directly
        keep = np.float32(0 if single and len(begin) else 1)
        if steps_C[c] == 0 and len(begin):
            copy(begin, w)
        for k in range(steps_C[c]):
            now = min(k, K - 1)  # full batches are listed once for all steps
            n = size_CK[c, now]
            gather(examples, index_KCB[now, c, :n], room, 0)
            batch = room[0][:n], room[1][:n], room[2][:n]
            # The next batch: this client's, or else the first of the next client.
            then, d, coming = (min(k + 1, K - 1), c, 0) if k + 1 < steps_C[c] else (0, c + 1, 0)
            if d < part[1]:
                coming = locate(examples[0], index_KCB[then, d, : size_CK[d, then]], coming_B, 0)
            memory = (own[0], own[1], coming_B[:coming]), grad_P
            at, t = begin if k == 0 and len(begin) else w, taken_C[c] + k + 1 if len(taken_C) else 0
            own_formula = rule, lr, (numbers[0], numbers[1], numbers[2], numbers[3])
            loss_C[c] += step(
                layers, memory_before, at, w, moments, own_formula, (s_C[c], b), batch, memory, keep, t
            )
            for j in range(len(z)):
                w[j] += strength * (z[j] - w[j])
        if keep:
            for j in range(len(begin)):
                w[j] -= begin[j]


@inner
def end_of_group(start_C, size_C, first, last, most):
    """Return the end of the clients from ``first`` on that have the same model, and ``most`` examples at most."""
    end, n = first, 0
    while end < last and start_C[end] == start_C[first] and n + size_C[end] <= most:
        end, n = end + 1, n + size_C[end]
    return end


@kept
def sum_gradients(layers, examples, batch, start_C, factor_C, total_P, loss_C, part):
    """Add the gradients of some clients, each at its own model and times its factor, without a row for each.

    Args:
        layers: see ``accumulate``; there are none before them.
        examples: see ``train``.
        batch: each client's examples, [C, B], and their number, [C].
        start_C: address of each client's model.
        factor_C: factors of the gradients.
        total_P: the sum to add to.
        loss_C: receives each client's loss.
        part: the clients begin..end-1.
    """
    (index_CB, size_C), (first, last), O, one = batch, part, layers[-1, 1], np.float32(1)
    most = max(TOGETHER, index_CB.shape[1])
    room, (outputs, grads) = room_for(layers, examples, most)
    (x, label, y), out, coming_B = room, outputs[len(layers) - 1], np.empty(most + AHEAD, np.int64)
    while first < last:
        end, n, coming = end_of_group(start_C, size_C, first, last, most), 0, 0
        for c in range(first, end):
            gather(examples, index_CB[c, : size_C[c]], room, n)
            n += size_C[c]
        for c in range(end, end_of_group(start_C, size_C, end, last, most)):
            coming = locate(examples[0], index_CB[c, : size_C[c]], coming_B, coming)
        if end < last and start_C[end] != start_C[first]:
            for o in range(min(AHEAD, layers[0, 1])):  # rows of the next model, as long as the inputs
                coming_B[coming] = start_C[end] + 4 * (layers[0, 4] + o * layers[0, 0])
                coming += 1
        w = numbers_at(start_C[first], len(total_P))
        forward(layers, w, x[:n], outputs)
        a = 0
        for c in range(first, end):
            b = a + size_C[c]
            loss_C[c] = mean_loss(out[a:b], label[a:b], y[a:b], O)
            for i in range(a, b):
                for j in range(O):
                    out[i, j] *= factor_C[c]
            a = b
        backward(layers, None, w, total_P, total_P, one, one, x[:n], (outputs, grads, coming_B[:coming]))
        first = end
