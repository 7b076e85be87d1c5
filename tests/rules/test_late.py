"""Rules whose clients keep rows against naive loops in float64, with clients that join late.

On one host and on three, which a client reaches with other clients than those it last met.
"""

import numpy as np
import pytest

import raysim as rs
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from tests.rules.late_clients import COHORT, LR, SIZES, STEPS, N, World, few
from tests.support.workers import Hosts


def elastic(world, beta=0.7, mu=0.0):
    """With Nesterov momentum of the workers' own where ``mu`` is not zero."""
    z, own, speed, alpha = world.x, {}, {}, beta / COHORT
    for ids in world.cohorts:
        after = []
        for i in ids:
            y, v = own.get(i, z), speed.get(i, 0.0)  # a worker's first model is the centre it meets
            for _ in range(STEPS):
                g = world.gradient(i, y)
                v = mu * v + g
                y = y - LR * (g + mu * v)
            own[i], speed[i] = (1 - alpha) * y + alpha * z, v
            after.append(y)
        z = (1 - beta) * z + beta * np.mean(after, 0)
    return z


def elastic_momentum(world):
    return elastic(world, mu=0.8)


def downpour(world):
    z = world.x
    for ids in world.cohorts:
        z = z + sum(world.trained(i, z) - z for i in ids)
    return z


def scaffold(world):
    x, c, own = world.x, np.zeros_like(world.x), {}
    for ids in world.cohorts:
        change, renewed = 0.0, 0.0
        for i in ids:
            mine = own.get(i, np.zeros_like(x))
            y = world.trained(i, x, lambda _, mine=mine, c=c: c - mine)
            new = mine - c + (x - y) / (STEPS * LR)
            change, renewed, own[i] = change + (y - x) / COHORT, renewed + (new - mine) / COHORT, new
        x, c = x + change, c + COHORT / N * renewed
    return x


def dynamic(world, alpha=0.4):
    z, mean, own = world.x, np.zeros_like(world.x), {}
    for ids in world.cohorts:
        change = 0.0
        for i in ids:
            h = own.get(i, np.zeros_like(z))
            y = world.trained(i, z, lambda y, h=h, z=z: alpha * h + alpha * (y - z))
            own[i], change = h + y - z, change + (y - z) / COHORT
        x, mean = z + change, mean + COHORT / N * change
        z = x + mean
    return x


def mime(world, beta=0.8):
    x, m = world.x, np.zeros_like(world.x)
    for ids in world.cohorts:
        after = []
        for i in ids:
            y = x
            for _ in range(STEPS):
                y = y - LR * ((1 - beta) * world.gradient(i, y) + beta * m)
            after.append(y)
        gradient = np.average([world.gradient(i, x) for i in ids], axis=0, weights=SIZES[ids])
        x, m = np.average(after, axis=0, weights=SIZES[ids]), (1 - beta) * gradient + beta * m
    return x


def slow(world, beta=0.5):
    x, u = world.x, 0.0
    for ids in world.cohorts:
        u = beta * u + (x - np.mean([world.trained(i, x) for i in ids], 0)) / LR
        x = x - LR * u
    return x


def kept_momentum(world, mu=0.8):
    speed = {}

    def change(i, x):
        y, v = x, speed.get(i, 0.0)
        for _ in range(STEPS):
            v = mu * v + world.gradient(i, y)
            y = y - LR * v
        speed[i] = v
        return y - x

    return world.averaged(change)


def kept_adam(world, lr=0.05, b1=0.9, b2=0.99, eps=1e-3):
    state = {}

    def change(i, x):
        y, (m, v, t) = x, state.get(i, (0.0, 0.0, 0))
        for _ in range(STEPS):
            g, t = world.gradient(i, y), t + 1
            m, v = b1 * m + (1 - b1) * g, b2 * v + (1 - b2) * g * g
            y = y - lr * (m / (1 - b1**t)) / (np.sqrt(v / (1 - b2**t)) + eps)
        state[i] = m, v, t
        return y - x

    return world.averaged(change)


def feedback(world, k=4):
    memory = {}

    def change(i, x):
        wanted = memory.get(i, 0.0) + world.trained(i, x) - x
        sent = np.where(np.isin(np.arange(len(x)), np.argsort(-np.abs(wanted))[:k]), wanted, 0)
        memory[i] = wanted - sent
        return sent

    return world.averaged(change)


def local(optimizer):
    return {"local": rs.Local(optimizer=optimizer, steps=STEPS, keep_state=True)}


ADAM = rs.optimizers.Adam(lr=0.05, beta1=0.9, beta2=0.99, eps=1e-3)
SGD, TOP = rs.optimizers.SGD, rs.compressors.TopK(fraction=4 / 18)
CASES = [
    (rs.rules.EASGD(beta=0.7), elastic, {}),
    (rs.rules.EAMSGD(beta=0.7), elastic_momentum, local(SGD(lr=LR, momentum=0.8, nesterov=True))),
    (rs.rules.Downpour(), downpour, {}),
    (rs.rules.Scaffold(), scaffold, {}),
    (rs.rules.FedDyn(alpha=0.4, weighting="uniform"), dynamic, {}),
    (rs.rules.MimeLite(momentum=0.8), mime, {}),
    (rs.rules.SlowMo(), slow, {}),
    (rs.rules.Averaging(), kept_momentum, local(SGD(lr=LR, momentum=0.8))),
    (rs.rules.Averaging(), kept_adam, local(ADAM)),
    (rs.rules.Averaging(), feedback, {"uplink": [rs.compressors.Feedback(compressor=TOP)]}),
]


@pytest.mark.parametrize(("rule", "naive", "changes"), [pytest.param(*c, id=c[1].__name__) for c in CASES])
def test_late_clients_equal_a_naive_loop(rule, naive, changes):
    sim = few(rule, **changes)
    world = World(sim)
    assert len({i for ids in world.cohorts for i in ids} - set(world.cohorts[0].tolist())) > 3
    expected = naive(world)
    moved = np.linalg.norm(expected - world.x)
    ready = prepare(sim)
    for fleet in (LocalWorkerGroup(ready.setup), Hosts(ready.setup, 3)):
        x_P = run_all_rounds(ready, fleet)[0].x_P.double().numpy()
        assert np.linalg.norm(x_P - expected) < 1e-5 * moved


def test_easgd_ends_the_same_with_all_its_trials_in_a_stack():
    """The centre that a late worker meets is its own trial's."""
    from tuning.vectorised.run_together import Population

    sims = [few(rs.rules.EASGD(beta=beta)) for beta in (0.4, 0.7)]
    for result, beta in zip(Population(sims).run(), (0.4, 0.7), strict=True):
        world = World(sims[0])
        expected = elastic(world, beta)
        gap = np.linalg.norm(result.x_P.double().numpy() - expected)
        assert gap < 1e-5 * np.linalg.norm(expected - world.x)
