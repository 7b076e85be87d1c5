"""FedExP against the paper's formula."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, sampled

EPS = 1e-4
SMOOTH = rs.models.MLP(hidden=(16,), activation="tanh")


def naive(sim):
    """Jhunjhunwala et al. 2023, algorithm 1. Returns all x, and the server's step sizes."""
    hand, steps = ByHand(sim), []
    iterates = [hand.start.double().numpy()]
    for round in range(sim.rounds):
        x, changes, sizes = iterates[-1], [], []
        for i in hand.cohort(round):
            y = torch.from_numpy(x).float()
            for part in hand.batches(i):
                y = y - 0.1 * hand.gradient(i, y, part)
            changes.append(x - y.double().numpy())
            sizes.append(hand.sizes[i] if sim.rule.weighting == "examples" else 1)
        weights = np.array(sizes) / sum(sizes)
        mean = sum(w * change for w, change in zip(weights, changes, strict=True))
        squares = sum(w * change @ change for w, change in zip(weights, changes, strict=True))
        steps.append(max(1, squares / (2 * (mean @ mean + EPS))))
        iterates.append(x - steps[-1] * mean)
    return iterates, steps


@pytest.mark.slow
@pytest.mark.parametrize(("weighting", "average"), [("examples", True), ("uniform", False)])
def test_equals_the_papers_formula(weighting, average):
    sim = sampled(rs.rules.FedExP(EPS, average, weighting), model=SMOOTH, rounds=10, evaluate_every=1)
    result, (iterates, steps) = sim.run(None), naive(sim)
    assert max(steps) > 1.5
    np.testing.assert_allclose(result.metrics["server_lr"][1:], steps, rtol=1e-3)
    expected = (iterates[-1] + iterates[-2]) / 2 if average else iterates[-1]
    torch.testing.assert_close(result.x_P.double(), torch.from_numpy(expected), rtol=1e-4, atol=1e-4)


def test_equal_clients_are_averaged():
    """Whose updates are all the same: there is nothing to extrapolate."""
    share = list(range(40))
    data = rs.data.Digits().load()
    twins = rs.data.Arrays(data.x_train[share * 3], data.y_train[share * 3], data.x_test, data.y_test)
    partition = rs.partitions.Explicit([[i + 40 * c for i in share] for c in range(3)])
    fields = {"data": twins, "partition": partition, "cohort": None, "rounds": 3}
    extrapolated = sampled(rs.rules.FedExP(average=False), **fields).run(None)
    torch.testing.assert_close(extrapolated.x_P, sampled(rs.rules.Averaging(), **fields).run(None).x_P)
    assert extrapolated.metrics["server_lr"].iloc[-1] == 1
