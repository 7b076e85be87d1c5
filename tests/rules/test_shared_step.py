"""SharedStep against workers by hand, with compression."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.optimizers import SGD, Armijo
from tests.rules.flat import ByHand
from tests.support.experiments import digits

CLIENTS = 6


def some(rule, **changes):
    search = Armijo(lr=1.0, scale=0.6)
    fields = {
        "partition": rs.partitions.Dirichlet(clients=CLIENTS, alpha=0.5),
        "model": rs.models.MLP(hidden=(12,), activation="tanh"),
        "local": rs.Local(optimizer=search, steps=1, batch_size=16, shuffle=False, keep_state=True),
        "cohort": None,
        "rounds": 15,
        "rule": rule,
    }
    return digits(**(fields | changes))


def by_hand(sim, combine, scale=0.6, server_lr=1.0):
    """Everyone searches, everyone steps by the mean or the least; each goes on from what it found. Model and steps."""
    hand = ByHand(sim)
    x, own = hand.start, [None] * CLIENTS
    for round in range(sim.rounds):
        gradients = []
        for i in range(CLIENTS):
            (batch,) = hand.batches(i, round)
            f, g = hand.loss_and_gradient(i, x, batch)
            own[i] = 1.0 if own[i] is None else 1.2 * own[i]
            while hand.loss_and_gradient(i, x - own[i] * g, batch)[0] > f - 0.1 * own[i] * g.dot(g):
                own[i] *= 0.8
            gradients.append(g)
        x = x - server_lr * scale * combine(own) * sum(gradients) / CLIENTS
    return x, own


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "combine", "form"),
    [("mean", np.mean, "loop"), ("min", min, "stacked"), ("mean", np.mean, "inplace")],
)
def test_equals_workers_by_hand(step, combine, form):
    sim = some(rs.rules.SharedStep(step=step), execution=rs.Execution(form=form, block=4))
    expected, own = by_hand(sim, combine)
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, expected, rtol=1e-3, atol=1e-4)
    mean = np.average(own, weights=ByHand(sim).sizes)
    assert result.metrics["step"].iloc[-1] == pytest.approx(mean, rel=1e-4)
    assert max(own) > 1.5 * min(own)  # what is remembered is each client's own


@pytest.mark.slow
def test_server_optimiser():
    sim = some(rs.rules.SharedStep(server=SGD(lr=0.5)))
    expected, _ = by_hand(sim, np.mean, server_lr=0.5)
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=1e-3, atol=1e-4)


def test_only_rows_are_compressed():
    """Top-k with memory of rows; the steps, and so what a search finds in the first round, are as without it."""
    uplink = (rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1)),)
    plain, sparse = (some(rs.rules.SharedStep(), rounds=1, uplink=u).run(None) for u in ((), uplink))
    assert plain.metrics["step"].iloc[-1] == sparse.metrics["step"].iloc[-1]
    P, k = len(plain.x_P), round(0.1 * len(plain.x_P))
    assert sparse.metrics["bits_up"].iloc[-1] == CLIENTS * (32 + k * (32 + np.ceil(np.log2(P))))
