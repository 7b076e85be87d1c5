"""Exact diffusion against a naive one; weight decay, its matrix, refusals."""

import numpy as np
import pytest

import raysim as rs
from raysim.rules.diffusion import lazy_mixing_matrix
from tests.rules.decentralized import (
    COMPLETE,
    DIRECTED,
    IRREGULAR,
    RING,
    VARYING,
    N,
    agree,
    final,
    gradients,
    problem,
    quadratic,
    refused,
    sgd,
    small,
)


def naive(sim, lr=0.3):
    """D²: x⁺ = W (2x - x' - η (g - g')), first W (x - η g)."""
    start, clients = problem(sim)
    x = np.tile(start, (N, 1))
    before, g_before = None, None
    for k in range(sim.rounds):
        W = sim.rule.topology.mixing(N, k).toarray()
        W = (np.eye(N) + W) / 2 if sim.rule.lazy else W
        g = gradients(clients, x)
        y = x - lr * g if before is None else 2 * x - before - lr * (g - g_before)
        before, g_before, x = x, g, W @ y
    return x


@pytest.mark.slow
@pytest.mark.parametrize(
    ("topology", "lazy"), [(RING, True), (COMPLETE, True), (IRREGULAR, True), (COMPLETE, False)], ids=repr
)
def test_equals_naive_exact_diffusion(topology, lazy):
    """D² with (I + W) / 2, or with the matrix itself."""
    sim = small(rs.rules.ExactDiffusion(topology, lazy=lazy))
    agree(sim, naive(sim))


@pytest.mark.slow
def test_weight_decay_is_part_of_the_gradient():
    """It moves every client's optimum, and the common one with them."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, weight_decay=0.5), steps=1)
    sim = quadratic(rs.rules.ExactDiffusion(RING), rounds=250, lr=0.1, local=local)
    data, rows = sim.data.load(), final(sim)[1]
    x, y = data.x_train.astype(np.float64), data.y_train.astype(np.float64)
    ridge = np.linalg.solve(x.T @ x / len(x) + 0.5 * np.eye(4), x.T @ y / len(x))[:, 0]
    np.testing.assert_allclose(rows["model"], np.tile(ridge, (N, 1)), atol=1e-4)


@pytest.mark.parametrize("topology", [RING, DIRECTED, rs.topologies.RandomRegular(degree=3)], ids=repr)
@pytest.mark.parametrize("share", [0.5, 1.0])
def test_rounded_weights_sum_to_exactly_one(topology, share):
    W = topology.mixing(20, 0)
    exact = lazy_mixing_matrix(W, share)
    np.testing.assert_array_equal(exact.data.astype(np.float32), exact.data)
    np.testing.assert_array_equal(exact.sum(1), np.ones(20))
    np.testing.assert_allclose(exact.toarray(), (1 - share) * np.eye(20) + share * W.toarray(), atol=1e-6)


def test_refusals():
    """A ring of an even number has the eigenvalue (1 + 2 cos π) / 3 = -1/3 exactly."""
    refused(rs.rules.ExactDiffusion(RING, lazy=False), "has -0.3333. Use lazy=True")
    small(rs.rules.ExactDiffusion(IRREGULAR, lazy=False)).load()
    for topology in (DIRECTED, VARYING):
        refused(rs.rules.ExactDiffusion(topology), "symmetric")
    refused(rs.rules.ExactDiffusion(RING), "Local has steps=3", local=sgd(steps=3))
    momentum = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=1)
    refused(rs.rules.ExactDiffusion(RING), "plain gradient steps", local=momentum)
