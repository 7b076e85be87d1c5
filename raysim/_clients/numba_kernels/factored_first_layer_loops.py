"""The loops of ``factored_first_layer.py``, compiled by Numba.

A client's *slots* number its different examples in the order in which it first sees them. Shape letters: M slots of all
clients, I and H the first layer's inputs and outputs; the others as in ``training.py``.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import int64

from raysim._clients.numba_kernels import tiled_matmul
from raysim._clients.numba_kernels.array_views import address, claim, clear, copy
from raysim._clients.numba_kernels.compile import compile_without_inlining, inner, jit_entry_point
from raysim._clients.numba_kernels.layers.linear import STRIP, add_matmul_transposed, mix
from raysim._clients.numba_kernels.optimizer_steps import (
    PLAIN,
    copy_unless_same,
    momentum_sgd_step,
    pull_and_subtract_start,
    step,
)
from raysim._clients.numba_kernels.sparse_inputs import add_sparse_forward, count_non_background
from raysim._clients.numba_kernels.tiled_matmul import LANES, ROWS
from raysim._clients.numba_kernels.training import allocate_batch_buffers, gather_batch_examples

mixtures: Any = tiled_matmul.gemm_tile  # Numba supplies its first argument
DEPTH = 256
"""Inputs at a time, which fix the order of sums. A panel's weights for them stay in the first-level cache."""
EXAMPLES = 96
"""Examples at a time, whose inputs stay in the second-level cache."""
ONE = np.float32(1)


@inner
def assign_example_slots(index_B, slot_B, listed, count):
    """Find the slots of a batch's examples among the first ``count`` that are listed; return the new count."""
    for i in range(len(index_B)):
        slot = 0
        while slot < count and listed[slot] != index_B[i]:
            slot += 1
        listed[slot] = index_B[i]
        slot_B[i] = slot
        count = max(count, slot + 1)
    return count


@inner
def update_gram_matrix(x_nI, known_K, repeats, gram):
    """Write the products of each step's new examples with earlier ones; all products if a client ``repeats`` any."""
    (width, I), x = x_nI.shape, address(x_nI)
    clear(gram)
    for k in range(len(known_K) - 1):
        a, e = known_K[k], known_K[k + 1]
        end = e if repeats else a
        add_matmul_transposed(e - a, I, end, x + 4 * a * I, I, x, address(gram) + 4 * a * width, width)
        for i in range(a, end):
            for j in range(a):
                gram[j * width + i] = gram[i * width + j]


@jit_entry_point
def list_examples(examples, batches, seen, usual, others_C, part):
    """Copy the examples of some clients into their slots, and multiply each with those of earlier steps.

    Args:
        examples: see ``training.train``.
        batches: each step's examples in the training set, and in ``examples``, [K, C, B] each; their number, [C, K];
            and each client's steps, [C].
        seen: the ``DistinctExamples`` to fill.
        usual: a number that many inputs may have.
        others_C: receives how many of each client's differ from it.
        part: see ``training.train``.
    """
    index_KCB, place_KCB, size_CK, steps_C = batches
    listed = np.empty(seen.most, np.int64)
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        first, width = seen.first_C[c], seen.first_C[c + 1] - seen.first_C[c]
        count = visits = 0
        for k in range(steps_C[c]):
            now = min(k, len(index_KCB) - 1)  # full batches are listed once for all steps
            n = size_CK[c, now]
            slot_B = seen.slot_KCB[now, c, :n]
            count = assign_example_slots(index_KCB[now, c, :n], slot_B, listed, count)
            for i in range(n):
                if slot_B[i] >= seen.known_CK[c, k]:
                    room = seen.x_MI, seen.label_M, seen.y_MO
                    gather_batch_examples(examples, place_KCB[now, c, i : i + 1], room, first + slot_B[i])
            seen.known_CK[c, k + 1] = count
            visits += n
        for slot in range(count, width):  # the last product reads them too
            clear(seen.x_MI[first + slot])
        for m in range(first, first + width):
            others_C[c] += count_non_background(seen.x_MI[m], usual)
        gram = seen.gram[seen.gram_C[c] : seen.gram_C[c + 1]]
        update_gram_matrix(
            seen.x_MI[first : first + width], seen.known_CK[c, : steps_C[c] + 1], visits > count, gram
        )


@compile_without_inlining(*[int64] * 7)
def matmul_packed_panels(n, I, H, x, panels, z, lz):
    """Z <- z + x w^T for contiguous x [n, I], and z [n, H]. Each panel has 16 columns of w^T, [I, 16]."""
    for first in range(0, n, EXAMPLES):
        for k in range(0, I, DEPTH):
            depth = min(DEPTH, I - k)
            for h in range(0, H, LANES):
                w = panels + 4 * (h * I + k * LANES)
                for m in range(first, min(n, first + EXAMPLES), ROWS):
                    x_m, z_m = x + 4 * (m * I + k), z + 4 * (m * lz + h)
                    mixtures(min(ROWS, n - m), H - h, depth, x_m, I, 1, w, LANES, z_m, z_m, lz, ONE, ONE)


@inner
def initial_first_layer_outputs(x_nI, listed, first, panels, offset_H, z_nH):
    """Write the first layer's outputs before training, for the slots from ``first`` on.

    See ``train_factored_clients``.
    """
    (n, I), H = x_nI.shape, len(offset_H)
    for slot in range(n):
        copy(offset_H, z_nH[slot, :H])
    if len(listed.begin_GM):
        add_sparse_forward(listed, first, panels, z_nH[:n])
    else:
        matmul_packed_panels(n, I, H, address(x_nI), address(panels), address(z_nH), z_nH.shape[1])


@inner
def factored_layer_forward(layer, gram, width, slot_B, known, u, products, rows):
    """Write the first layer's outputs for a batch into its rows: (1 + e) z + Σ_j (x · x_j) d_j over the known slots.

    Args:
        layer: its outputs at the start, [slots, >= H]; H; and 1 if it has a bias, otherwise 0.
        gram: products of the client's examples, in rows of ``width`` numbers.
        width: see ``gram``.
        slot_B: the batch.
        known: the number of slots that earlier steps have seen.
        u: see ``train_factored_clients``.
        products: memory, [B, slots].
        rows: the batch's memory.
    """
    (z_nH, H, constant), kept = layer, ONE + u[0]  # a bias is the weight of a constant input
    for i in range(len(slot_B)):
        z, out, own, into = z_nH[slot_B[i]], rows[i], gram[slot_B[i] * width :], products[i]
        for h in range(H):
            out[h] = kept * z[h]
        for j in range(known):
            into[j] = own[j] + constant
    a, d, y = address(products), address(u) + 4 * H, address(rows)
    mix(len(slot_B), known, H, a, products.shape[1], 1, d, H, y, y, rows.shape[1], ONE, ONE, 0, 0, 0)


@inner
def step_factored_layer(formula, term, slot_B, rows, dx, H, u, velocity, grad):
    """Take the optimiser's step in e and the d_j. It is linear, so it treats them as it would treat the weights.

    Args:
        formula: see ``steps.step``.
        term: the gradient has s times the change of the layer, and ``decay`` times its start.
        slot_B: the batch.
        rows: its memory.
        dx: where the gradients of the layer's outputs begin in the rows.
        H: the number of these outputs.
        u: see ``train_factored_clients``, up to the batch's last slot.
        velocity: of u.
        grad: memory for the gradient of u.
    """
    (rule, lr, numbers), (s, decay) = formula, term
    target, beta, alpha = (u, ONE - lr * s, -lr) if rule == PLAIN else (grad, s, ONE)
    copy_unless_same(u, target)
    for j in range(len(target) if beta != 1 else 0):
        target[j] *= beta
    target[0] += alpha * decay
    for i in range(len(slot_B)):
        d, dy = target[(1 + slot_B[i]) * H :], rows[i, dx:]
        for h in range(H):
            d[h] += alpha * dy[h]
    if rule != PLAIN:
        momentum_sgd_step(u, velocity, grad, numbers, lr)


@jit_entry_point
def train_factored_clients(network, dx, seen, listed, batches, start, formula, term, results, part):
    """Take all steps of some clients. A client's first layer is the vector u: e, H - 1 zeros, and each slot's d_j.

    Args:
        network: the layers behind the first; see ``Program.allocate_for_thread``.
        dx: see ``step_factored_layer``.
        seen: the clients' ``DistinctExamples``.
        listed: their inputs as ``sparse_inputs.Listed``, if these are sparse.
        batches: examples in each step, [C, K]; each client's steps, [C]; and the keys of dropouts, [C, K, D], or empty.
        start: the first layer's weights as for ``matmul_packed_panels`` or ``add_sparse_forward``; what is added to
            that product, [H]; 1 if it has a bias, otherwise 0; and the other parameters, [R].
        formula: the rule; lr and its numbers, [5]; and factors of lr as for ``training.train``.
        term: s and decay as for ``step_factored_layer``, and b for the other parameters as for ``steps.step``.
        results: the clients' weights, [C]. The others receive: each slot's d_j times its client's weight, [M, >= H];
            each client's e, the sum of its d_j and the change of its other parameters, [C, 1 + H + R]; and its summed
            losses, [C].
        part: see ``training.train``.
    """
    (size_CK, steps_C, key_CKD), (panels, offset_H, constant, start_R) = batches, start
    (rule, numbers, factor_CKG), (s, decay, b), (weight_C, d_MH, small_CS, loss_C) = formula, term, results
    H, R = len(offset_H), len(start_R)
    rows, label_B, y_BO = allocate_batch_buffers(network, (seen.x_MI, seen.label_M, seen.y_MO))
    memory = np.zeros(LANES + seen.most * d_MH.shape[1], np.float32)
    memory = memory[-address(memory) // 4 % LANES :]  # from the beginning of a line of the cache
    z_nH = memory[: seen.most * d_MH.shape[1]].reshape(seen.most, d_MH.shape[1])
    products = np.empty((len(rows), seen.most), np.float32)
    firsts = np.empty((3, (1 + seen.most) * H), np.float32)
    others = np.empty((2, R), np.float32)
    u, velocity, grad, none = firsts[0], firsts[1], firsts[2], start_R[:0]
    moments = others[0], none
    while True:
        c = claim(address(part))
        if c >= part[1]:
            return
        first, width = seen.first_C[c], seen.first_C[c + 1] - seen.first_C[c]
        gram, factor_KG = seen.gram[seen.gram_C[c] :], factor_CKG[c % len(factor_CKG)]
        initial_first_layer_outputs(seen.x_MI[first : first + width], listed, first, panels, offset_H, z_nH)
        w = small_CS[c, 1 + H :]
        copy(start_R, w)
        clear(u[: (1 + width) * H])
        if rule != PLAIN:
            clear(velocity[: (1 + width) * H])
            clear(moments[0])
        for k in range(steps_C[c]):
            now = min(k, len(seen.slot_KCB) - 1)
            n = size_CK[c, now]
            slot_B = seen.slot_KCB[now, c, :n]
            factored_layer_forward(
                (z_nH, H, constant), gram, width, slot_B, seen.known_CK[c, k], u, products, rows
            )
            for i in range(n):
                if len(label_B):
                    label_B[i] = seen.label_M[first + slot_B[i]]
                else:
                    copy(seen.y_MO[first + slot_B[i]], y_BO[i])
            network[1][0].keys = address(key_CKD[c, k]) if len(key_CKD) else 0
            lr = numbers[0] * factor_KG[min(k, len(factor_KG) - 1), 0]
            how = rule, lr, (numbers[1], numbers[2], numbers[3], numbers[4])
            batch, pull = (label_B[:n], y_BO[:n]), (np.float32(0), none)
            loss_C[c] += step(
                network, (w, w, none), (moments, moments), how, (s, b), pull, batch, others[1], 0
            )
            end = (1 + seen.known_CK[c, k + 1]) * H
            step_factored_layer(how, (s, decay), slot_B, rows, dx, H, u[:end], velocity[:end], grad[:end])
        pull_and_subtract_start(w, np.float32(0), none, start_R)
        small_CS[c, 0] = u[0]
        total, weight = small_CS[c, 1 : 1 + H], weight_C[c]
        clear(total)
        for slot in range(width):
            d, weighted = u[(1 + slot) * H :], d_MH[first + slot]
            for h in range(H):
                total[h] += d[h]
                weighted[h] = weight * d[h]


@jit_entry_point
def sum_weight_updates(x_MI, d_MH, start, e, total, sparse, columns, part):
    """Total <- e start + Σ_j d_j x_j^T, for some ranges of so many ``columns`` of these two matrices, [H I].

    The ranges do not change any sum. See ``linear.mix`` for ``sparse``, and ``training.train`` for ``part``.
    """
    (M, I), H, padded = x_MI.shape, len(start) // x_MI.shape[1], d_MH.shape[1]
    coming = np.empty(STRIP, np.int64)
    while True:
        piece = claim(address(part))
        if piece >= part[1]:
            return
        first = piece * columns
        x, into = address(x_MI) + 4 * first, address(total) + 4 * first
        number = I - first if piece + 1 == part[1] else columns
        for m in range(0, M, STRIP):
            ahead = max(0, min(STRIP, M - m - STRIP))
            for j in range(ahead):
                coming[j] = x + 4 * (m + STRIP + j) * I
            source, beta = (into, ONE) if m else (address(start) + 4 * first, e)
            d, x_m, rows = address(d_MH) + 4 * m * padded, x + 4 * m * I, min(STRIP, M - m)
            mix(
                H,
                rows,
                number,
                d,
                1,
                padded,
                x_m,
                I,
                source,
                into,
                I,
                beta,
                ONE,
                sparse,
                address(coming),
                ahead,
            )
