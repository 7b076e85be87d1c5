"""Rules without a server: their bits, and the models that they combine."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.decentralized import RING, UNLINKED, N, P, refused, small
from tests.support.personal_models import Stepwise

EDGES = 2 * N  # of a ring, both ways
W = RING.mixing(N, 0).toarray()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "rows"),
    [
        (rs.rules.Gossip(RING), 6 * EDGES),
        (
            rs.rules.Gossip(RING, period=3),
            4 * EDGES + 2 * N,
        ),  # twice the mean of all: a row up and a row down
        (rs.rules.Gossip(UNLINKED), 0),
        (rs.rules.ChocoSGD(RING), 6 * EDGES),
        (rs.rules.ExactDiffusion(RING), 6 * EDGES),
        (rs.rules.GradientTracking(RING), 6 * 2 * EDGES),  # a model and a tracker
    ],
    ids=repr,
)
def test_bits_are_those_of_the_rows_sent_in_six_rounds(rule, rows):
    """Every row goes up and down; before the first round each client is sent the start."""
    last = small(rule, rounds=6).run(None).metrics.iloc[-1]
    assert last["bits_up"] == rows * 32 * P
    assert last["bits_down"] == (N + rows) * 32 * P


def fourth_round(rule):
    """``Rule.models`` in a round, and the rows "model" before and after it; looking changes nothing."""
    run = Stepwise(small(rule))
    for _ in range(3):
        run.step()
    before, clients = run.models_NP.numpy(), run.clients()
    models, again = (clients.rows(rule.models, run.server, measure=True) for _ in range(2))
    assert torch.equal(models, again)
    assert clients.bits_up == clients.bits_down == 0
    run.coordinator.step(run.server, clients)
    return models[np.argsort(clients.ids)].numpy(), before, run.models_NP.numpy()


@pytest.mark.parametrize(
    ("rule", "combined"),
    [
        (rs.rules.Gossip(RING), lambda models, before: W @ models),
        (rs.rules.GradientTracking(RING), lambda models, before: W @ models),
        (rs.rules.ExactDiffusion(RING), lambda models, before: (models + W @ models) / 2),
        # x + γ (s - x̂), with the estimates from before
        (rs.rules.ChocoSGD(RING, consensus=0.5), lambda models, before: models + (W @ before - before) / 2),
    ],
)
def test_models_are_those_that_the_round_combines(rule, combined):
    models, before, after = fourth_round(rule)
    np.testing.assert_allclose(after, combined(models, before), rtol=1e-5, atol=1e-6)


def test_combine_then_adapt_combines_models_from_before_training():
    models, before, _ = fourth_round(rs.rules.Gossip(RING, order="combine-then-adapt"))
    np.testing.assert_array_equal(models, before)


@pytest.mark.parametrize("name", ["Gossip", "GossipAGA", "ChocoSGD", "GradientTracking", "ExactDiffusion"])
def test_matrices_of_another_size_are_refused(name):
    rule = getattr(rs.rules, name)(rs.topologies.ExplicitMixing(matrix=((0.5, 0.5), (0.5, 0.5))))
    refused(rule, "ExplicitMixing.matrix is 2 x 2")
