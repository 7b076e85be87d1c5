"""GradAlign, FedGA and SGA against naive versions."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, sampled


@pytest.mark.parametrize("weighting", ["examples", "uniform"])
def test_grad_align_equals_naive(weighting):
    sim = sampled(rs.rules.GradAlign(beta=0.3, weighting=weighting))
    hand = ByHand(sim)
    x = hand.start
    for round in range(sim.rounds):
        ids = hand.cohort(round)
        own = [hand.gradient(i, x) for i in ids]
        mean = hand.average(ids, own)
        there = [hand.gradient(i, x + 0.3 * (g - mean)) for i, g in zip(ids, own, strict=True)]
        x = x - 0.1 * hand.average(ids, there)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(("beta", "server"), [(0.2, True), ("neutral", False)])
def test_fed_ga_equals_naive(beta, server):
    """As in the paper: the new model is the mean of the clients' models, displacements and all."""
    outer = rs.optimizers.SGD(lr=0.7, momentum=0.5) if server else None
    sim = sampled(rs.rules.FedGA(beta=beta, server=outer))
    hand, velocity = ByHand(sim), 0
    x, strength = hand.start, 0.1 * (3 - 1) / 2 if beta == "neutral" else beta
    for round in range(sim.rounds):
        ids = hand.cohort(round)
        own = [hand.gradient(i, x) for i in ids]
        mean, trained = hand.average(ids, own), []
        for i, g in zip(ids, own, strict=True):
            y = x - strength * (mean - g)
            for _ in range(3):
                y = y - 0.1 * hand.gradient(i, y)
            trained.append(y)
        change = x - hand.average(ids, trained)
        velocity = 0.5 * velocity + change if server else change
        x = x - (0.7 if server else 1) * velocity
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clients", "batch", "momentum", "rounds", "form"),
    [(12, None, 0, 5, "loop"), (12, 16, 0.9, 3, "inplace"), (1, 300, 0, 3, "stacked")],
)
def test_sequential_grad_align_equals_naive(clients, batch, momentum, rounds, form):
    """Ragged mini-batches and momentum too; with one client it is the function SGA of the authors' code."""
    optimizer = rs.optimizers.SGD(lr=0.05, momentum=momentum, weight_decay=0.01)
    sim = sampled(
        rs.rules.SequentialGradAlign(beta=0.2),
        partition=rs.partitions.Dirichlet(clients=clients, alpha=0.3 if clients > 1 else 1.0),
        local=rs.Local(optimizer=optimizer, epochs=1, batch_size=batch, shuffle=False),
        cohort=min(clients, 5),
        rounds=rounds,
        execution=rs.Execution(form=form, block=3),
    )
    hand = ByHand(sim)
    x = hand.start
    for round in range(rounds):
        ids = hand.cohort(round)
        full = hand.average(ids, [hand.gradient(i, x) for i in ids])
        x = hand.average(ids, [sga(hand, i, x, full, momentum) for i in ids])
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-4, atol=1e-5)


def sga(hand, i, x, full, momentum):
    """One epoch of: displace, gradient on the same batch, return, SGD step."""
    y = torch.nn.Parameter(x.clone())
    sgd = torch.optim.SGD([y], lr=0.05, momentum=momentum, weight_decay=0.01)
    for part in hand.batches(i):
        away = 0.2 * (full - hand.gradient(i, y.detach(), part))
        y.grad = hand.gradient(i, y.detach() - away, part)
        sgd.step()
    return y.detach()


def test_neutral_beta_depends_on_each_clients_steps():
    """Clients of 10 and 30 examples in batches of 10: one stays where it is, the other is displaced by α(3-1)/2."""
    shares = [np.arange(10), np.arange(10, 40)]
    lr = rs.schedules.Step(lr=0.4, every=1, factor=0.5)
    sim = sampled(
        rs.rules.FedGA(beta="neutral", weighting="uniform"),
        partition=rs.partitions.Explicit(indices=shares),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), epochs=1, batch_size=10, shuffle=False),
        cohort=None,
        rounds=2,
    )
    hand = ByHand(sim)
    x = hand.start
    for alpha in (0.4, 0.2):
        own = [hand.gradient(i, x) for i in (0, 1)]
        mean, change = hand.average([0, 1], own), []
        for i, steps in ((0, 1), (1, 3)):
            y = begin = x + alpha * (steps - 1) / 2 * (own[i] - mean)
            for b in range(steps):
                y = y - alpha * hand.gradient(i, y, slice(10 * b, 10 * b + 10))
            change.append(y - begin)
        x = x + hand.average([0, 1], change)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)
