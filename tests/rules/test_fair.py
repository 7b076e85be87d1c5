"""q-FedAvg and agnostic federated learning against naive versions."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.rules.agnostic import project_onto_simplex
from tests.rules.flat import ByHand, sampled
from tests.support.experiments import ran

r, SGD = rs.rules, rs.optimizers.SGD
SMOOTH = rs.models.MLP(hidden=(16,), activation="tanh")
RAGGED = rs.Local(optimizer=SGD(lr=0.1), epochs=1, batch_size=48, shuffle=False)


def trained(hand, i, w, lr=0.1):
    for part in hand.batches(i):
        w = w - lr * hand.gradient(i, w, part)
    return w


def q_fedavg(sim, L=10.0):
    """Li et al. 2020, algorithm 2, with weights in the place of its sampling by size."""
    hand, q = ByHand(sim), sim.rule.q
    w = hand.start
    for round in range(sim.rounds):
        delta, h = 0.0, 0.0
        for k in hand.cohort(round):
            loss = hand.loss_and_gradient(k, w)[0]
            change = L * (w - trained(hand, k, w))
            delta += hand.sizes[k] * loss**q * change
            h += hand.sizes[k] * (q * loss ** (q - 1) * change.square().sum() + L * loss**q)
        w = w - delta / h
    return w


@pytest.mark.slow
@pytest.mark.parametrize(("q", "form"), [(0.0, "loop"), (0.3, "stacked"), (4.0, "inplace")])
def test_q_fedavg_equals_naive(q, form):
    execution = rs.Execution(form=form, block=3)
    sim = sampled(r.QFedAvg(q=q), local=RAGGED, rounds=12, model=SMOOTH, execution=execution)
    torch.testing.assert_close(sim.run(None).x_P, q_fedavg(sim), rtol=1e-4, atol=1e-5)


def test_q_fedavg_with_a_given_lipschitz_constant():
    sim = sampled(r.QFedAvg(q=1.0, lipschitz=3.0), local=RAGGED, rounds=12, model=SMOOTH)
    torch.testing.assert_close(sim.run(None).x_P, q_fedavg(sim, L=3.0), rtol=1e-4, atol=1e-5)


def agnostic(sim):
    """Mohri et al. 2019, with local training in the place of a gradient, and N/|S| for those who were not asked."""
    hand, N = ByHand(sim), len(ByHand(sim).shares)
    w, weights, iterates = hand.start, np.full(N, 1 / N), []
    for round in range(sim.rounds):
        ids = np.array(hand.cohort(round))
        scale = N / len(ids)
        shares = scale * weights[ids]
        shares /= max(1.0, shares.sum())
        losses = np.array([hand.loss_and_gradient(k, w)[0] for k in ids])
        w = w + sum(float(s) * (trained(hand, k, w) - w) for s, k in zip(shares, ids, strict=True))
        weights[ids] += sim.rule.lr * scale * losses
        weights = nearest(weights)
        iterates.append(w)
    return torch.stack(iterates).mean(0), weights


def nearest(v):
    """The point of the simplex nearest to v, by bisection for the number to take from all."""
    low, high = v.min() - 1, v.max()
    for _ in range(100):
        middle = (low + high) / 2
        low, high = (middle, high) if np.maximum(v - middle, 0).sum() > 1 else (low, middle)
    return np.maximum(v - low, 0)


@pytest.mark.slow
@pytest.mark.parametrize(("cohort", "lr", "form"), [(None, 0.3, "stacked"), (5, 0.05, "inplace")])
def test_agnostic_learning_equals_naive(cohort, lr, form):
    fields = {"cohort": cohort, "execution": rs.Execution(form=form, block=3)}
    sim = sampled(r.AgnosticFL(lr=lr), local=RAGGED, rounds=12, model=SMOOTH, **fields)
    w, weights = agnostic(sim)
    server = ran(sim)[1].server
    torch.testing.assert_close(server.x_P, w, rtol=1e-4, atol=1e-5)
    np.testing.assert_allclose(server.state["weights"], weights, atol=1e-5)
    assert (weights == 0).any()
    assert weights.max() > 2 / 12


@pytest.mark.parametrize("v", [[0.2, 0.3, 0.5], [5.0, 0.0, 0.0], [0.0, 0.0], [-1.0, 0.7, 0.9, 0.9], [7.0]])
def test_the_nearest_point_of_the_simplex(v):
    np.testing.assert_allclose(project_onto_simplex(torch.tensor(v)), nearest(np.array(v)), atol=1e-6)
