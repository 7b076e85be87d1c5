"""NoLoCo against workers with torch's Adam, and its random pairs."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.rules.flat import ByHand, average
from tests.support.experiments import arrays


def experiment(rule, workers):
    return rs.Simulation(
        data=arrays(n=100, features=6),
        partition=rs.partitions.IID(workers),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.Adam(lr=0.01, eps=1e-3), steps=4, keep_state=True),
        rule=rule,
        rounds=5,
    )


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "bits"), [(4, 32), (5, 32), (5, 16)])
def test_as_pairs_of_workers(workers, bits):
    compressor = rs.compressors.Cast() if bits == 16 else None
    sent = lambda row: row.bfloat16().float() if compressor else row
    sim = experiment(rs.rules.NoLoCo(lr=0.6, momentum=0.5, pull=0.7, compressor=compressor), workers)
    hand = ByHand(sim)
    slow, velocity = [hand.start.clone() for _ in range(workers)], [0.0] * workers
    fast = [nn.Parameter(hand.start.clone()) for _ in range(workers)]
    inner = [torch.optim.Adam([y], lr=0.01, eps=1e-3) for y in fast]
    for round in range(sim.rounds):
        for i, y in enumerate(fast):
            y.data = slow[i].clone()
            hand.train(i, y, inner[i])
        for i, weights in enumerate(sim.rule.topology.mixing(workers, round).toarray()):
            pair = np.flatnonzero(weights)
            change = average(sent(fast[j].detach() - slow[j]) for j in pair)
            centre = average(sent(slow[j]) for j in pair)
            velocity[i] = 0.5 * velocity[i] + 0.6 * change + 0.7 * (centre - sent(slow[i]))
        slow = [x + v for x, v in zip(slow, velocity, strict=True)]
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, average(slow), rtol=1e-5, atol=1e-6)
    assert result.metrics.bits_up.iloc[-1] == 5 * 4 * 2 * 21 * bits


@pytest.mark.parametrize(
    "compressor", [rs.compressors.TopK(0.5), rs.compressors.Feedback(rs.compressors.Cast())]
)
def test_compressors_for_updates_are_refused(compressor):
    with pytest.raises(rs.ConfigError, match="whole models"):
        rs.rules.NoLoCo(compressor=compressor)


def test_all_pairs_are_about_as_likely():
    matrices = np.array([rs.topologies.RandomPairs().mixing(6, round).toarray() for round in range(500)])
    assert ((matrices == 0.5).sum(2) == 2).all()
    assert (matrices == matrices.transpose(0, 2, 1)).all()
    np.testing.assert_allclose(2 * matrices.mean(0)[~np.eye(6, dtype=bool)], 1 / 5, atol=0.06)
