"""Gossip, Gossip-PGA and Gossip-AGA against naive versions, and their refusals."""

import math

import numpy as np
import pytest

import raysim as rs
from tests.rules.decentralized import (
    COMPLETE,
    DIRECTED,
    IRREGULAR,
    RING,
    UNLINKED,
    VARYING,
    N,
    agree,
    problem,
    refused,
    sgd,
    small,
    trained,
)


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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("order", "topology", "steps"),
    [
        ("adapt-then-combine", DIRECTED, 3),
        ("adapt-then-combine", IRREGULAR, 1),
        ("adapt-then-combine", COMPLETE, 1),
        ("adapt-then-combine", UNLINKED, 3),
        ("combine-then-adapt", DIRECTED, 1),
        ("combine-then-adapt", VARYING, 3),
    ],
    ids=repr,
)
def test_equals_naive_gossip(order, topology, steps):
    sim = small(rs.rules.Gossip(topology, order=order), local=sgd(steps=steps))
    agree(sim, naive(sim, steps))


@pytest.mark.slow
@pytest.mark.parametrize(("topology", "period"), [(RING, 1), (RING, 3), (VARYING, 4)], ids=repr)
def test_equals_naive_gossip_pga(topology, period):
    """A varying topology's matrices come in the order of rounds, also after the period's averages."""
    sim = small(rs.rules.Gossip(topology, period=period))
    agree(sim, naive(sim, 1))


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


@pytest.mark.slow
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


def test_refusals():
    with pytest.raises(rs.ConfigError, match=r"Gossip.period .*'adapt-then-combine'.*period=4"):
        rs.rules.Gossip(RING, order="combine-then-adapt", period=4)
    refused(rs.rules.Gossip(RING), "every client", cohort=3)
    refused(rs.rules.GossipAGA(RING), "Local.steps is 0", local=sgd(steps=0))
