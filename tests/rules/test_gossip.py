"""Gossip, Gossip-PGA and Gossip-AGA against naive versions; special cases, contraction, and interrupted rounds."""

import math

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.decentralized import (
    COMPLETE,
    FIXED,
    RING,
    UNLINKED,
    VARYING,
    N,
    P,
    agree,
    final,
    problem,
    refused,
    sgd,
    small,
    trained,
)
from tests.support.personal_models import Stepwise


def naive(sim, steps, lr=0.3):
    """x_j trains, then W; every H-th round the mean instead. Combine-then-adapt: W on what was there before."""
    start, clients = problem(sim)
    x = [start] * N
    for k in range(sim.rounds):
        y = [trained(client, w, lr, steps)[0] for client, w in zip(clients, x, strict=True)]
        W = sim.rule.topology.mixing(N, k).toarray()
        if sim.rule.order == "combine-then-adapt":
            x = [sum(W[i, j] * x[j] for j in range(N)) + y[i] - x[i] for i in range(N)]
        elif sim.rule.period and (k + 1) % sim.rule.period == 0:
            x = [sum(y) / N] * N
        else:
            x = [sum(W[i, j] * y[j] for j in range(N)) for i in range(N)]
    return np.stack(x)


@pytest.mark.parametrize("steps", [1, 3])
@pytest.mark.parametrize("topology", [*FIXED, VARYING], ids=repr)
@pytest.mark.parametrize("order", ["adapt-then-combine", "combine-then-adapt"])
def test_equals_naive_gossip(order, topology, steps):
    sim = small(rs.rules.Gossip(topology, order=order), local=sgd(steps=steps))
    agree(sim, naive(sim, steps))


@pytest.mark.parametrize(("topology", "period"), [(RING, 1), (RING, 3), (RING, 7), (VARYING, 4)], ids=repr)
def test_equals_naive_gossip_pga(topology, period):
    """A varying topology's matrices come in the order of rounds, also after the period's averages."""
    sim = small(rs.rules.Gossip(topology, period=period))
    agree(sim, naive(sim, 1))


def test_without_links_clients_train_alone():
    """No links: what every client has in the end is what it gets from the same rounds alone."""
    momentum = rs.optimizers.SGD(lr=0.1, momentum=0.9)
    local = rs.Local(optimizer=momentum, epochs=1, batch_size=4, keep_state=True)
    sim = small(rs.rules.Gossip(UNLINKED), local=local)
    together = final(sim)[1]
    in_one_block = final(sim.replaced(execution=rs.Execution(block=6, form="loop")))[1]
    np.testing.assert_allclose(together["model"], in_one_block["model"], rtol=1e-4, atol=1e-5)
    assert len(np.unique(together["model"][:, 0])) == N


@pytest.mark.parametrize("rule", [rs.rules.Gossip(RING, period=1), rs.rules.Gossip(COMPLETE)], ids=repr)
@pytest.mark.parametrize("steps", [1, 2])
def test_period_one_and_the_complete_graph_are_averaging(rule, steps):
    sim = small(rule, local=sgd(steps=steps))
    averaging = sim.replaced(rule=rs.rules.Averaging(weighting="uniform"))
    torch.testing.assert_close(sim.run(None).x_P, averaging.run(None).x_P, rtol=1e-5, atol=1e-5)


def test_without_links_and_with_a_period_it_is_local_sgd():
    averaging = small(rs.rules.Averaging(weighting="uniform"), local=sgd(steps=5), rounds=4).run(None)
    periodic = small(rs.rules.Gossip(UNLINKED, period=5), rounds=20).run(None)
    torch.testing.assert_close(periodic.x_P, averaging.x_P, rtol=1e-5, atol=1e-5)


def distance(rows_NP):
    return np.linalg.norm(rows_NP - rows_NP.mean(0))


def test_consensus_distance_contracts_by_beta():
    """Its square by β² a round and more; by exactly that where models differ along the slowest eigenvector."""
    W = RING.mixing(N, 0).toarray()
    value, vector = np.linalg.eigh(W - 1 / N)
    slowest = np.abs(value).argmax()
    beta = abs(value[slowest])
    rng = np.random.Generator(np.random.PCG64(0))
    anything = rng.standard_normal((N, P))
    along = np.outer(vector[:, slowest], np.ones(P))
    for start, exact in ((anything, False), (along, True)):
        before = start
        run = Stepwise(small(rs.rules.Gossip(RING), local=sgd(steps=0)), start.astype(np.float32))
        for _ in range(6):
            run.step()
            after = run.models_NP.double().numpy()
            ratio = distance(after) ** 2 / distance(before) ** 2
            assert ratio <= beta**2 + 1e-4
            assert not exact or ratio == pytest.approx(beta**2, abs=1e-4)
            np.testing.assert_allclose(after.mean(0), start.mean(0), atol=1e-5)
            before = after


# ---- Gossip-AGA ----------------------------------------------------------------------------------------------


def naive_aga(sim, lr=0.3):
    rule, (start, clients) = sim.rule, problem(sim)
    x, periods = [start] * N, []
    H, C, F_init = rule.period, 0, None
    for k in range(sim.rounds):
        pairs = [trained(client, w, lr, 1) for client, w in zip(clients, x, strict=True)]
        y, F = [w for w, _ in pairs], np.mean([loss for _, loss in pairs])
        W = rule.topology.mixing(N, k).toarray()
        periods.append(H)
        C += 1
        if C < H:
            x = [sum(W[i, j] * y[j] for j in range(N)) for i in range(N)]
            continue
        x, C = [sum(y) / N] * N, 0
        F_init = F if F_init is None else F_init
        if k < rule.warmup:
            F_init = (F_init + F) / 2
        else:
            H = math.ceil(F_init / F * rule.period)
    return np.stack(x), periods


@pytest.mark.parametrize(("period", "warmup"), [(2, 0), (4, 0), (2, 7), (3, 100)])
def test_equals_naive_gossip_aga(period, warmup):
    sim = small(rs.rules.GossipAGA(RING, period=period, warmup=warmup), rounds=30)
    expected, periods = naive_aga(sim)
    outcome, _ = agree(sim, expected)
    assert [row["period"] for row in outcome.rows[1:]] == periods
    assert warmup == 100 or len(set(periods)) > 1


def test_a_loss_of_zero_does_not_change_the_period():
    """One class: every loss is exactly zero."""
    data = rs.data.Arrays(
        x_train=np.zeros((12, 2), np.float32),
        y_train=np.zeros(12, np.int64),
        x_test=np.zeros((2, 2), np.float32),
        y_test=np.zeros(2, np.int64),
    )
    sim = small(rs.rules.GossipAGA(RING, period=2), data=data, partition=rs.partitions.IID(clients=4))
    assert set(sim.run(None).metrics["period"].iloc[1:]) == {2}


# ---- refusals, and a round that is interrupted -----------------------------------------------------------------


def test_refusals():
    with pytest.raises(rs.ConfigError, match=r"Gossip.period .*'adapt-then-combine'.*period=4"):
        rs.rules.Gossip(RING, order="combine-then-adapt", period=4)
    refused(rs.rules.Gossip(RING), "every client", cohort=3)
    refused(rs.rules.GossipAGA(RING), "Local.steps is 0", local=sgd(steps=0))
