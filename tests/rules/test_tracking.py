"""Gradient tracking against a naive version; the tracked mean, and refusals."""

import numpy as np
import pytest

import raysim as rs
from tests.rules.decentralized import (
    DIRECTED,
    FIXED,
    RING,
    VARYING,
    N,
    agree,
    final,
    gradients,
    problem,
    refused,
    sgd,
    small,
)


def naive(sim, rate):
    """x⁺ = W (x - η y), y⁺ = W y + g(x⁺) - g(x), y⁰ = g(x⁰); ``rate(k)`` is η."""
    start, clients = problem(sim)
    x = np.tile(start, (N, 1))
    g = gradients(clients, x)
    y = g
    for k in range(sim.rounds):
        W = sim.rule.topology.mixing(N, k).toarray()
        x = W @ (x - rate(k) * y)
        before, g = g, gradients(clients, x)
        y = W @ y + g - before
    return x


@pytest.mark.slow
@pytest.mark.parametrize("topology", [*FIXED, VARYING], ids=repr)
def test_equals_naive_gradient_tracking(topology):
    sim = small(rs.rules.GradientTracking(topology))
    agree(sim, naive(sim, lambda k: 0.3))


def test_schedules_of_the_step_size():
    lr = rs.schedules.Step(lr=0.4, every=7, factor=0.5)
    sim = small(rs.rules.GradientTracking(RING), local=sgd(lr))
    agree(sim, naive(sim, lambda k: 0.4 * 0.5 ** (k // 7)))


def test_the_mean_of_the_trackers_is_the_mean_gradient():
    """Also with mini-batches: mixing keeps the mean, and every change of a gradient is added once."""
    rows = final(small(rs.rules.GradientTracking(DIRECTED), local=sgd(0.1, batch_size=2)))[1]
    np.testing.assert_allclose(rows["tracker"].mean(0), rows["gradient"].mean(0), atol=1e-5)


@pytest.mark.parametrize(
    ("local", "words"),
    [
        (sgd(steps=2), "GradientTracking takes one gradient a round, but Local has steps=2"),
        (sgd(steps=0), "Local has steps=0"),
        (rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), epochs=1), "Local has epochs=1"),
        (rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=1), "keeps state (momentum, say)"),
        (rs.Local(optimizer=rs.optimizers.Adam(lr=0.1), steps=1), "keeps state"),
        (
            rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, weight_decay=0.1), steps=1),
            "without momentum or weight decay",
        ),
    ],
)
def test_refusals(local, words):
    refused(rs.rules.GradientTracking(RING), words, local=local)
