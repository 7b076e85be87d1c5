"""MIME-lite against a loop over its equations."""

import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand
from tests.support.experiments import digits

SGD = rs.optimizers.SGD


def few(rule, local, **changes):
    fields = {"partition": rs.partitions.Dirichlet(clients=10, alpha=0.3), "cohort": None, "rounds": 5}
    return digits(**(fields | {"rule": rule, "local": local} | changes))


def naive(sim, eta, beta, server_lr):
    hand = ByHand(sim)
    x, m = hand.start, torch.zeros_like(hand.start)
    for r in range(sim.rounds):
        moved, gradients, ids = [], [], hand.cohort(r)
        for i in ids:
            y = x.clone()
            for part in hand.batches(i):
                y = y - eta * ((1 - beta) * hand.gradient(i, y, part) + beta * m)
            moved.append(x - y)
            gradients.append(hand.gradient(i, x))
        x = x - server_lr * hand.average(ids, moved)
        m = (1 - beta) * hand.average(ids, gradients) + beta * m
    return x


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "batches"),
    [("loop", {"steps": 3}), ("inplace", {"epochs": 1, "batch_size": 48, "shuffle": False})],
)
def test_equals_naive(form, batches):
    local = rs.Local(optimizer=SGD(lr=0.1), **batches)
    sim = few(rs.rules.MimeLite(momentum=0.9), local, execution=rs.Execution(form=form, block=3))
    torch.testing.assert_close(sim.run(None).x_P, naive(sim, 0.1, 0.9, 1.0), rtol=1e-4, atol=1e-5)


def test_equals_naive_with_partial_participation_and_uniform_weights():
    rule = rs.rules.MimeLite(momentum=0.5, lr=0.7, weighting="uniform")
    sim = few(rule, rs.Local(optimizer=SGD(lr=0.1), steps=2), cohort=4)
    torch.testing.assert_close(sim.run(None).x_P, naive(sim, 0.1, 0.5, 0.7), rtol=1e-4, atol=1e-5)


def test_schedules_of_both_step_sizes():
    """Both fall to almost nothing after the first round, together and each alone."""
    falling = rs.schedules.Step(lr=0.1, every=1, factor=1e-9)
    first = few(rs.rules.MimeLite(lr=0.1), rs.Local(optimizer=SGD(lr=0.1), steps=2), rounds=1).run(None).x_P
    for server, local in ((falling, 0.1), (0.1, falling), (falling, falling)):
        sim = few(rs.rules.MimeLite(lr=server), rs.Local(optimizer=SGD(lr=local), steps=2), rounds=3)
        torch.testing.assert_close(sim.run(None).x_P, first, rtol=0, atol=1e-6)
