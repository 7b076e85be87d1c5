"""SlowMo against a loop over its equations, with constant and changing step sizes."""

import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, sampled


def naive(sim, alpha, beta):
    hand, lr = ByHand(sim), sim.local.optimizer.lr
    x, u = hand.start, torch.zeros_like(hand.start)
    for r in range(sim.rounds):
        trained, gamma, ids = [], lr if isinstance(lr, float) else lr.value(r), hand.cohort(r)
        for i in ids:
            y = x.clone()
            for part in hand.batches(i):
                y = y - gamma * hand.gradient(i, y, part)
            trained.append(y)
        u = u if gamma < 1e-50 else beta * u + (x - hand.average(ids, trained)) / gamma
        x = x - alpha * gamma * u
    return x


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lr", "alpha", "rounds", "weighting"),
    [
        (0.1, 0.8, 6, "examples"),
        (rs.schedules.Step(lr=0.2, every=4, factor=0.5), 0.8, 10, "uniform"),
        # a step size of zero leaves the memory as it is
        (rs.schedules.Cosine(lr=0.2, rounds=3), 1.0, 6, "uniform"),
        (rs.schedules.Step(lr=0.2, every=3, factor=1e-60), 1.0, 6, "examples"),
    ],
)
def test_equals_naive(lr, alpha, rounds, weighting):
    sim = sampled(
        rs.rules.SlowMo(alpha=alpha, beta=0.6, weighting=weighting),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=2),
        rounds=rounds,
    )
    result = sim.run(None)
    assert result.status == "finished"
    torch.testing.assert_close(result.x_P, naive(sim, alpha, 0.6), rtol=1e-4, atol=1e-5)
