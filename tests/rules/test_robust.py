"""Robust aggregation against a naive version."""

import pytest
import torch

import raysim as rs
from raysim._core import streams
from tests.rules.flat import ByHand
from tests.support.experiments import digits

CLIENTS = 11
EVERY = [
    rs.aggregators.Mean(),
    rs.aggregators.Median(),
    rs.aggregators.TrimmedMean(trim=2),
    rs.aggregators.Krum(byzantine=2),
    rs.aggregators.Krum(byzantine=0.2, best=5),
    rs.aggregators.GeometricMedian(),
    rs.aggregators.CenteredClipping(radius=0.05),
    rs.aggregators.Bucketing(aggregator=rs.aggregators.Median()),
    rs.aggregators.Bucketing(aggregator=rs.aggregators.CenteredClipping(radius=0.05)),
]


def some(aggregator, **changes):
    fields = {
        # no ReLU: with it, one example that rounding puts on the other side of a kink shows in the fifth digit
        "model": rs.models.MLP(hidden=(16,), activation="tanh"),
        "partition": rs.partitions.Dirichlet(clients=CLIENTS, alpha=1.0),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2),
        "cohort": None,
        "rounds": 3,
        "rule": rs.rules.Robust(aggregator=aggregator),
    }
    return digits(**(fields | changes))


def naive(sim, aggregator, lr=1.0, momentum=0.0):
    """Full-batch steps of every client from x; rows in the order of the cohort; a server with momentum."""
    by_hand = ByHand(sim)
    x, v, before = by_hand.start.clone(), torch.zeros_like(by_hand.start), torch.zeros_like(by_hand.start)
    order = sorted(range(CLIENTS), key=lambda c: (-by_hand.sizes[c], c))
    for round in range(sim.rounds):
        moved = []
        for client in order:
            y = x.clone()
            for _ in range(sim.local.steps):
                y -= 0.1 * by_hand.gradient(client, y)
            moved.append(y - x)
        key = streams.key(sim.seed, round, "server", "aggregate")
        before = aggregator.combine(torch.stack(moved), key, before)
        v = momentum * v - before
        x = x - lr * v
    return x


@pytest.mark.slow
@pytest.mark.parametrize("aggregator", EVERY, ids=repr)
def test_equals_naive(aggregator):
    sim = some(aggregator)
    assert len(set(ByHand(sim).sizes)) > 5  # of equal sizes lower ids come first
    torch.testing.assert_close(sim.run(None).x_P, naive(sim, aggregator), rtol=1e-4, atol=2e-5)


def test_equals_naive_with_a_server_optimizer():
    median, sgd = rs.aggregators.Median(), rs.optimizers.SGD(lr=0.5, momentum=0.9)
    sim = some(median, rule=rs.rules.Robust(aggregator=median, server=sgd))
    torch.testing.assert_close(sim.run(None).x_P, naive(sim, median, 0.5, 0.9), rtol=1e-4, atol=2e-5)


@pytest.mark.slow
@pytest.mark.parametrize("aggregator", [EVERY[0], EVERY[4], EVERY[-1]], ids=repr)
def test_same_bits_in_any_blocks(aggregator):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=8)
    sim = some(aggregator, rounds=3, cohort=9, local=local)
    first, *others = (
        sim.replaced(execution=rs.Execution(block=block, form="loop")).run(None).x_P for block in (1, 3, 8)
    )
    assert all(torch.equal(first, other) for other in others)
