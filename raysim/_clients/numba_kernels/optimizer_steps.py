"""One step of an optimiser on one client's row, by the formulas of ``optimizer_formulas.py``, compiled by Numba."""

from __future__ import annotations

import numpy as np

from raysim._clients.numba_kernels.array_views import address, copy
from raysim._clients.numba_kernels.compile import inlined, inner
from raysim._clients.numba_kernels.forward_backward import backward, forward
from raysim._clients.numba_kernels.losses import mean_loss_and_gradient

PLAIN, VELOCITY, MEAN, BOUNDED, SUM = range(5)
PIECE = 1024
"""Numbers that pass through all operations of an update while they are in the first-level cache."""


@inner
def momentum_sgd_step(w, velocity, grad, numbers, lr):
    """V <- momentum v + g, then w <- w - lr (a g + b v)."""
    momentum, a, b, _ = numbers
    for j in range(len(w)):
        velocity[j] = momentum * velocity[j] + grad[j]
        w[j] -= lr * (a * grad[j] + b * velocity[j])


@inner
def square(rule, squares, grad, beta2):
    """Update the second moment v by the rule of Adam, Yogi or Adagrad."""
    left = np.float32(1) - beta2
    if rule == MEAN:
        for j in range(len(grad)):
            squares[j] = beta2 * squares[j] + left * (grad[j] * grad[j])
    elif rule == BOUNDED:
        for j in range(len(grad)):
            g2 = grad[j] * grad[j]
            squares[j] -= left * np.sign(squares[j] - g2) * g2
    else:
        for j in range(len(grad)):
            squares[j] += grad[j] * grad[j]


@inner
def adam_step(w, mean, squares, grad, numbers, lr, corrections):
    """M <- beta1 m + (1 - beta1) g, then w <- (1 - lr shrink) w - lr m' / (sqrt(v') + eps)."""
    beta1, _, eps, shrink = numbers
    c1, ratio = corrections
    keep, left, eps = np.float32(1) - lr * shrink, np.float32(1) - beta1, eps * c1
    for j in range(len(w)):
        mean[j] = beta1 * mean[j] + left * grad[j]
        w[j] = keep * w[j] - lr * mean[j] / (np.sqrt(squares[j]) * ratio + eps)


@inner
def power(base, exponent):
    """base^exponent for an integer exponent."""
    result = 1.0
    while exponent > 0:
        if exponent & 1:
            result *= base
        base, exponent = base * base, exponent >> 1
    return result


@inner
def corrections(numbers, t):
    """Adam's bias corrections at step t: c1 = 1 - beta1^t, and c1 / sqrt(1 - beta2^t). 1 for t = 0."""
    if t == 0:
        return np.float32(1), np.float32(1)
    c1 = 1 - power(np.float64(numbers[0]), t)
    return np.float32(c1), np.float32(c1 / np.sqrt(1 - power(np.float64(numbers[1]), t)))


@inner
def copy_unless_same(source, target):
    """Copy unless both are the same. The compiler would use no vectors in a loop over two arrays that are."""
    if address(source) != address(target):
        copy(source, target)


@inner
def update(formula, heavy, corrected, at, w, before, moments, grad):
    """Move a piece of the parameters by a rule with moments; arguments as for ``step``."""
    (rule, lr, numbers), (first, second) = formula, moments
    copy_unless_same(at, w)
    if heavy:  # the backward pass has updated the velocity
        for j in range(len(w)):
            w[j] -= lr * numbers[2] * first[j]
        return
    copy_unless_same(before[0], first)
    if rule == VELOCITY:
        momentum_sgd_step(w, first, grad, numbers, lr)
        return
    copy_unless_same(before[1], second)
    square(rule, second, grad, numbers[1])
    adam_step(w, first, second, grad, numbers, lr, corrected)


@inner
def pull_and_subtract_start(w, strength, towards, begin):
    """Pull a piece of the parameters, and subtract where they began; each of the two rows may be empty."""
    for j in range(len(towards)):
        w[j] += strength * (towards[j] - w[j])
    for j in range(len(begin)):
        w[j] -= begin[j]


@inner
def forward_and_loss(network, at, label_B, y_BO):
    """Return a batch's mean loss, and leave its gradient in place of the outputs; 0 if torch has done so."""
    stages, now, rows, (out, end), _ = network
    if now[0].resumes:
        now[0].w, now[0].examples = address(at), len(y_BO)
        return 0.0
    forward(stages, now[0], at, len(y_BO))
    return mean_loss_and_gradient(rows[: len(y_BO), out:end], label_B, y_BO)


@inlined
def step(network, parameters, state, formula, term, pull, batch, grad, t):
    """Take one step; returns the batch's mean loss, without the term.

    Args:
        network: see ``Program.allocate_for_thread``; its rows hold the batch's inputs.
        parameters: where the step begins, [P]; the row for its result, which may be the same; and a row to subtract
            from the result, or an empty one.
        state: velocity or running mean, and running square, [P] each, before the step; and rows for them after it,
            which may be the same.
        formula: one of the rules above, lr, and the rule's four numbers.
        term: s and b of (s/2) ||x||² + <b, x>; b has the trained numbers alone, and is empty for zero.
        pull: strength a and row z of a move x <- x + a (z - x) after the step; z is empty for no move.
        batch: labels [B] or targets [B, O]; the other has no numbers.
        grad: memory for a gradient, [P].
        t: number of this step for bias correction, 0 for no correction.
    """
    (at, w, begin), (before, (first, second)), (rule, lr, numbers) = parameters, state, formula
    (stages, now, _, _, after), (s, b), (strength, z), (label, y) = network, term, pull, batch
    T, one = len(w) - len(after), np.float32(1)  # running statistics follow the trained numbers
    # The change of a single plain step is written directly.
    change = rule == PLAIN and len(z) == 0 and len(begin) > 0 and address(begin) == address(at)
    heavy = rule == VELOCITY and numbers[1] == 0 and s == 0 and len(b) == 0
    source, target, beta, alpha = at, grad, s, one
    if rule == PLAIN:  # accumulate the gradient into the parameters
        source, target, beta, alpha = at, w, np.float32(not change) - lr * s, -lr
    elif heavy:  # or into the velocity
        source, target, beta, alpha = before[0], first, numbers[0], one
    copy(at[T:], after)
    loss = forward_and_loss(network, at, label, y)
    backward(stages, now[0], source, target, beta, alpha)
    for j in range(len(b)):
        target[j] += alpha * b[j]
    begin, corrected = begin[:0] if change else begin, corrections(numbers, t)
    for a in range(0, T if rule != PLAIN or len(z) or len(begin) else 0, PIECE):
        e = min(T, a + PIECE)
        if rule != PLAIN:
            old, new = (before[0][a:e], before[1][a:e]), (first[a:e], second[a:e])
            update(formula, heavy, corrected, at[a:e], w[a:e], old, new, grad[a:e])
        pull_and_subtract_start(w[a:e], strength, z[a:e], begin[a:e])
    copy(after, w[T:])
    pull_and_subtract_start(w[T:], strength, z[T:], at[T:] if change else begin[T:])
    return loss
