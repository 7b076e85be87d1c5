"""Rules whose clients keep rows against naive loops in float64, with clients that join late.

On one host and on three, which a client reaches with other clients than those it last met.
"""

import numpy as np
import pytest

import raysim as rs
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from tests.rules.late_clients import COHORT, LR, STEPS, World, few
from tests.support.workers import Hosts

pytestmark = pytest.mark.slow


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


SGD, TOP = rs.optimizers.SGD, rs.compressors.TopK(fraction=4 / 18)
CASES = [
    (rs.rules.EASGD(beta=0.7), elastic, {}),
    (rs.rules.EAMSGD(beta=0.7), elastic_momentum, local(SGD(lr=LR, momentum=0.8, nesterov=True))),
    (rs.rules.Downpour(), downpour, {}),
    (rs.rules.Averaging(), kept_momentum, local(SGD(lr=LR, momentum=0.8))),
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


def test_a_late_worker_meets_the_centre_of_its_own_trial_in_a_sweep():
    sim = few(rs.rules.EASGD(), evaluation=rs.Evaluation(test=0.0, validation=0.25))
    table = rs.tuning.sweep(sim, {"rule.beta": [0.4, 0.7]}, metric="loss", folder=None).table()
    alone = [sim.replaced({"rule.beta": beta}).run(None).metrics["loss"].iloc[-1] for beta in (0.4, 0.7)]
    assert sorted(table["loss"]) == pytest.approx(sorted(alone), rel=1e-5)
