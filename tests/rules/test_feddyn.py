"""FedDyn against a loop over its equations, and its duals."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, average
from tests.support.experiments import digits, ran

SGD = rs.optimizers.SGD


def naive(sim, alpha, lr, scaled):
    """Every client's dual in a list; the mean over all clients taken anew in every round."""
    hand = ByHand(sim)
    N = len(hand.shares)
    relative = np.array(hand.sizes) / np.mean(hand.sizes) if scaled else np.ones(N)
    h = [torch.zeros_like(hand.start) for _ in range(N)]
    average_model = cloud = hand.start.clone()
    for r in range(sim.rounds):
        trained = []
        for i in hand.cohort(r):
            a, y = alpha / relative[i], cloud.clone()
            for part in hand.batches(i):
                y = y - lr * (hand.gradient(i, y, part) + a * h[i] + a * (y - cloud))
            h[i] = h[i] + y - cloud
            trained.append(y)
        average_model = average(trained)
        cloud = average_model + average(h)
    return average_model, h


@pytest.mark.slow
@pytest.mark.parametrize(("weighting", "form"), [("examples", "loop"), ("uniform", "inplace")])
def test_equals_naive_with_partial_participation(weighting, form):
    sim = digits(
        partition=rs.partitions.Dirichlet(clients=12, alpha=0.5),
        local=rs.Local(optimizer=SGD(lr=0.1), steps=3),
        rule=rs.rules.FedDyn(alpha=0.1, weighting=weighting),
        cohort=4,
        rounds=20,
        execution=rs.Execution(form=form, block=3),
    )
    coordinator, outcome = ran(sim)
    x_P = outcome.server.x_P
    expected, h = naive(sim, 0.1, 0.1, weighting == "examples")
    # ReLU units that switch at rounding's whim: float32 agrees to four digits after 60 steps
    torch.testing.assert_close(x_P, expected, rtol=1e-4, atol=1e-5)
    duals = coordinator.worker_group.fetch("dual", np.arange(12))
    torch.testing.assert_close(duals, torch.stack(h), rtol=1e-3, atol=1e-5)
