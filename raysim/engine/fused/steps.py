"""One step of an optimiser on one client's row, by the formulas of ``engine/formulas.py``, compiled by Numba."""

from __future__ import annotations

import numpy as np

from raysim.engine.fused.arrays import address, copy
from raysim.engine.fused.compile import inlined, inner
from raysim.engine.fused.losses import mean_loss
from raysim.engine.fused.passes import backward, forward

PLAIN, VELOCITY, MEAN, BOUNDED, SUM = range(5)


@inner
def move(w, velocity, grad, numbers, lr):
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
def scaled_move(w, mean, squares, grad, numbers, lr, corrections):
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


@inlined
def step(network, at, w, moments, formula, term, batch, grad, keep, t):
    """Take one step from the parameters ``at``; returns the batch's mean loss, without the term.

    Args:
        network: see ``Program.with_memory``; its rows hold the batch's inputs.
        at: [P]; may be w.
        w: receives the result, [P].
        moments: velocity or running mean, and running square, [P] each; updated.
        formula: one of the rules above, lr, and the rule's four numbers.
        term: s and b of (s/2) ||x||² + <b, x>; b is empty for zero.
        batch: labels [B] or targets [B, O]; the other has no numbers.
        grad: memory for a gradient, [P].
        keep: 1 to write the new parameters to w, 0 to write only the change, with the rule ``PLAIN``.
        t: number of this step for bias correction, 0 for no correction.
    """
    (first, second), (rule, lr, numbers), (s, b), (label, y) = moments, formula, term, batch
    stages, now, rows, (out, end), after = network
    T, one = len(w) - len(after), np.float32(1)  # running statistics follow the trained numbers
    heavy = rule == VELOCITY and numbers[1] == 0 and s == 0 and len(b) == 0
    source, target, beta, alpha = at, grad, s, one
    if rule == PLAIN:  # accumulate the gradient into the parameters
        source, target, beta, alpha = at, w, keep - lr * s, -lr
    elif heavy:  # or into the velocity
        source, target, beta, alpha = first, first, numbers[0], one
    copy(at[T:], after)
    forward(stages, now[0], at, len(y))
    loss = mean_loss(rows[: len(y), out:end], label, y)
    backward(stages, now[0], source, target, beta, alpha)
    for j in range(min(T, len(b))):
        target[j] += alpha * b[j]
    if rule != PLAIN and address(at) != address(w):
        copy(
            at, w
        )  # the compiler would use no vectors for a loop over two arrays that turn out to be the same
    if heavy:
        for j in range(T):
            w[j] -= lr * numbers[2] * first[j]
    elif rule == VELOCITY:
        move(w[:T], first, grad, numbers, lr)
    elif rule != PLAIN:
        square(rule, second, grad[:T], numbers[1])
        scaled_move(w[:T], first, second, grad, numbers, lr, corrections(numbers, t))
    for j in range(len(after)):
        w[T + j] = after[j] if keep else after[j] - at[T + j]
    return loss
