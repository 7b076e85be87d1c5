"""Local training client by client, compiled by Numba. Each client's data and parameters stay in the core's cache.

These functions release Python's global interpreter lock. Shape letters: N examples of all clients, C clients here, K
steps, B examples of a batch, I and O a layer's inputs and outputs, D dropouts, P parameters.
"""

from __future__ import annotations

import numpy as np

from raysim._clients.numba_kernels.array_views import address, claim, copy, numbers_at
from raysim._clients.numba_kernels.compile import inlined, inner, jit_entry_point
from raysim._clients.numba_kernels.forward_backward import backward, forward
from raysim._clients.numba_kernels.full_gradient_optimizer_steps import (
    LANES,
    clip_factor,
    step_parameter_groups,
    zero_frozen_gradients,
)
from raysim._clients.numba_kernels.losses import mean_loss_and_gradient
from raysim._clients.numba_kernels.optimizer_steps import forward_and_loss, pull_and_subtract_start, step

TOGETHER = 96
"""Examples of clients with the same model that ``sum_client_gradients`` takes at once, unless one client has more."""
CACHED = 1 << 18
"""Parameters up to which steps use an aligned row in between: a block's rows begin amid a line of the cache."""
AHEAD = 64
"""Rows of the next model's first layer that it loads into the cache meanwhile."""


@inlined
def allocate_batch_buffers(network, examples):
    """Memory for a batch: the network's rows, which begin with the inputs; labels; and targets."""
    (_, label_N, y_NO), rows = examples, network[2]
    B = len(rows)
    return rows, np.empty(B if len(label_N) else 0, np.int64), np.empty((B, y_NO.shape[1]), np.float32)


@inner
def gather_batch_examples(examples, places, room, first):
    """Copy the examples at these positions into a batch's memory, from its row ``first`` on."""
    (x_NI, label_N, y_NO), (x, label, y) = examples, room
    for i in range(len(places)):
        copy(x_NI[places[i]], x[first + i, : x_NI.shape[1]])
        if len(label):
            label[first + i] = label_N[places[i]]
        else:
            copy(y_NO[places[i]], y[first + i])


@inner
def write_input_addresses(x_NI, places, address_B, first):
    """Write the addresses of the inputs at these positions, from entry ``first`` on; return where they end."""
    for i in range(len(places)):
        address_B[first + i] = address(x_NI[places[i]])
    return first + len(places)


@inlined
def client_row(rows, c):
    """Client c's row, of rows for each client or of rows that clients use in turn; empty if there are none."""
    return rows[c % len(rows)] if len(rows) else rows.reshape(-1)


@inlined
def accumulate_step_gradient(network, examples, places, room, keys_AD, at, term, grad):
    """Write the gradient of a step's mean loss and its term, batch by batch; returns the loss, without the term.

    Args:
        network: see ``train``; its memory is that of a batch.
        examples: see ``train``.
        places: positions of the step's examples.
        room: see ``allocate_batch_buffers``.
        keys_AD: the keys of dropouts in each batch; empty if there are none.
        at: the parameters, [P].
        term: see ``step``.
        grad: receives the gradient.
    """
    (stages, now, rows, _, after), (s, b), this, loss = network, term, network[1][0], 0.0
    copy(at[len(at) - len(after) :], after)
    for first in range(0, len(places), len(rows)):
        n = min(len(rows), len(places) - first)
        gather_batch_examples(examples, places[first : first + n], room, 0)
        this.keys = address(keys_AD[first // len(rows)]) if len(keys_AD) else 0
        share = n / len(places)
        loss += share * forward_and_loss(network, at, room[1][:n], room[2][:n])
        backward(
            stages, now[0], grad if first else at, grad, np.float32(1) if first else s, np.float32(share)
        )
    for j in range(len(b)):
        grad[j] += b[j]
    return loss


@jit_entry_point
def train(network, examples, batches, rows, formula, term, pull, loss_C, whole, part):
    """Take all steps of some clients.

    Args:
        network: see ``Program.allocate_for_thread``.
        examples: inputs [N, I], and labels [N] or targets [N, O]; the other is empty.
        batches: examples of each step, [K, C, B]; their number, [C, K]; number of steps of each client, [C];
            the keys of dropouts, [C, K A, D] for steps of A batches, or empty; and for a single step that resumes
            after ``forward_clients``, the address of each client's memory, [C], or else none.
        rows: x, [C, >= P], receives the trained rows. With the address of the row that each client starts from, [C], x
            receives the change from it instead. Both moments are rows like x, or empty; then all clients start with the
            pair that follows, [P] each, or empty if the rule has no such moment. The last entry is P.
        formula: the rule; lr and its numbers for every client, [C, 5]; earlier steps, [C], for bias correction, or
            empty for no correction; and factors of lr for each client, step and group of layers, [C, K, G], or one.
        term: s for every client, [C], and rows b.
        pull: strengths a, [C], and rows z of a move x <- x + a (z - x) after every step; no rows for no move.
        loss_C: receives the sum of each client's losses.
        whole: None, or for steps that need their whole gradient: its largest norm, or 0; A; and the runs of
            ``step_parameter_groups``, with numbers for each client. Each case is compiled by itself.
        part: [2], the next client that no thread has taken, and the one after the last.
    """
    (index_KCB, size_CK, steps_C, key_CKD, memory_C), (x_CP, start_C, first, second, fresh, P) = batches, rows
    (rule, numbers_C5, taken_C, factor_CKG), (s_C, linear), (a_C, towards) = formula, term, pull
    (K, _, B), room, this = index_KCB.shape, allocate_batch_buffers(network, examples), network[1][0]
    grad_P, coming_B = np.empty(P, np.float32), np.empty(B, np.int64)
    own, sums = (np.empty_like(fresh[0]), np.empty_like(fresh[1])), np.empty(LANES, np.float32)
    aligned_P = np.empty(min(P, CACHED) + 16, np.float32)
    aligned_P = aligned_P[-address(aligned_P) // 4 % 16 :][:P]
    following = claim(address(part))
    while following < part[1]:
        c = following
        following = c if steps_C[c] else claim(address(part))
        w, own_term, own_pull = x_CP[c, :P], (s_C[c], client_row(linear, c)), (a_C[c], client_row(towards, c))
        begin = numbers_at(start_C[c], P) if len(start_C) else w[:0]
        moments = first[c, :P] if len(first) else own[0], second[c, :P] if len(second) else own[1]
        before = moments[0] if len(first) else fresh[0], moments[1] if len(second) else fresh[1]
        numbers, factor_KG = numbers_C5[c], factor_CKG[c % len(factor_CKG)]
        if len(memory_C):
            this.memory, this.resumes = memory_C[c], 1
        for j in range(0 if steps_C[c] else len(begin)):
            w[j] = 0
        between = aligned_P if 0 < len(begin) <= CACHED else w
        for k in range(steps_C[c]):
            now, last = min(k, K - 1), k + 1 == steps_C[c]  # full batches are listed once for all steps
            n = size_CK[c, now]
            # The next batch: this client's, or else the first of the next client.
            following = claim(address(part)) if last else c
            then, d, coming = (0, following, 0) if last else (min(k + 1, K - 1), c, 0)
            if d < part[1]:
                coming = write_input_addresses(
                    examples[0], index_KCB[then, d, : size_CK[d, then]], coming_B, 0
                )
            this.coming, this.ahead = address(coming_B), coming
            w = x_CP[c, :P] if last else between
            parameters = begin if k == 0 and len(begin) else between, w, begin if last else begin[:0]
            state, factor_G = (moments if k else before, moments), factor_KG[min(k, len(factor_KG) - 1)]
            t = taken_C[c] + k + 1 if len(taken_C) else 0
            if whole is None:
                gather_batch_examples(examples, index_KCB[now, c, :n], room, 0)
                this.keys = address(key_CKD[c, k]) if len(key_CKD) else 0
                how = rule, numbers[0] * factor_G[0], (numbers[1], numbers[2], numbers[3], numbers[4])
                batch = room[1][:n], room[2][:n]
                loss_C[c] += step(network, parameters, state, how, own_term, own_pull, batch, grad_P, t)
            else:
                most, A, runs_R4, numbers_CR5 = whole
                keys_AD = key_CKD[c, k * A : (k + 1) * A] if len(key_CKD) else key_CKD.reshape(0, 0)
                places, T = index_KCB[now, c, :n], P - len(network[4])
                loss_C[c] += accumulate_step_gradient(
                    network, examples, places, room, keys_AD, parameters[0], own_term, grad_P
                )
                if most:
                    zero_frozen_gradients(runs_R4, grad_P)
                factor = clip_factor(grad_P[:T], most, sums) if most else np.float32(1)
                runs, lr = (runs_R4, numbers_CR5[c]), (numbers[0], factor_G)
                step_parameter_groups(parameters, state, runs, lr, own_pull, grad_P, factor, t)
                copy(network[4], w[T:])
                pull_and_subtract_start(w[T:], a_C[c], own_pull[1][T:], parameters[2][T:])


@jit_entry_point
def forward_clients(network, memory_C, start_C, size_C, keys, after_C, part):
    """Compute the outputs of some clients, each in a memory of its own that holds its inputs.

    Args:
        network: see ``train``.
        memory_C: address of each client's memory.
        start_C: address of its parameters.
        size_C: number of its examples.
        keys: of its dropouts, [C, 1, D], or empty.
        after_C: address of its running statistics, which are updated.
        part: see ``train``.
    """
    stages, this = network[0], network[1][0]
    c = claim(address(part))
    while c < part[1]:
        this.memory, this.after = memory_C[c], after_C[c]
        this.keys = address(keys[c]) if len(keys) else 0
        forward(stages, this, numbers_at(start_C[c], 0), size_C[c])
        c = claim(address(part))


@inner
def end_of_same_model_group(start_C, size_C, first, last, most):
    """Return the end of the clients from ``first`` on that have the same model, and ``most`` examples at most."""
    end, n = first, 0
    while end < last and start_C[end] == start_C[first] and n + size_C[end] <= most:
        end, n = end + 1, n + size_C[end]
    return end


@jit_entry_point
def sum_client_gradients(network, examples, batch, start_C, factor_C, total_P, loss_C, part):
    """Add the gradients of some clients, each at its own model and times its factor, without a row for each.

    Args:
        network: a perceptron, with memory for ``TOGETHER`` examples and for each client's; see ``train``.
        examples: see ``train``.
        batch: each client's examples, [C, B], and their number, [C].
        start_C: address of each client's model.
        factor_C: factors of the gradients.
        total_P: the sum to add to.
        loss_C: receives each client's loss.
        part: the clients begin..end-1.
    """
    (index_CB, size_C), (first, last), one = batch, part, np.float32(1)
    (stages, now, rows, (begin, stop), _), room = network, allocate_batch_buffers(network, examples)
    (_, label, y), out, most, I = room, rows[:, begin:stop], len(rows), examples[0].shape[1]
    coming_B, this = np.empty(most + AHEAD, np.int64), now[0]
    while first < last:
        end, n, coming = end_of_same_model_group(start_C, size_C, first, last, most), 0, 0
        for c in range(first, end):
            gather_batch_examples(examples, index_CB[c, : size_C[c]], room, n)
            n += size_C[c]
        for c in range(end, end_of_same_model_group(start_C, size_C, end, last, most)):
            coming = write_input_addresses(examples[0], index_CB[c, : size_C[c]], coming_B, coming)
        if end < last and start_C[end] != start_C[first]:
            for o in range(min(AHEAD, len(total_P) // I)):  # rows of the next model, as long as the inputs
                coming_B[coming] = start_C[end] + 4 * o * I
                coming += 1
        w = numbers_at(start_C[first], len(total_P))
        forward(stages, this, w, n)
        a = 0
        for c in range(first, end):
            b = a + size_C[c]
            loss_C[c] = mean_loss_and_gradient(out[a:b], label[a:b], y[a:b])
            for i in range(a, b):
                for j in range(stop - begin):
                    out[i, j] *= factor_C[c]
            a = b
        this.coming, this.ahead = address(coming_B), coming
        backward(stages, this, total_P, total_P, one, one)
        first = end
