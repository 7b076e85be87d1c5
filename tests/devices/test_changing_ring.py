"""Workers that fail, leave and join on a ring: against torch's optimisers, and times worked out by hand."""

import copy

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.devices.collective_experiments import S, experiment
from tests.devices.ring_experiments import RULES, D, R
from tests.rules.flat import ByHand, average
from tests.support.experiments import same
from tests.system.reference.comparison import differences
from tests.system.reference.features import FIELDS
from tests.system.reference.simulator import Simulator

each_rule = pytest.mark.parametrize("rule", RULES, ids=lambda rule: type(rule).__name__)
may_skip = pytest.mark.filterwarnings("ignore:A round is skipped")


def all_reduce(workers):
    return 2 * (workers - 1) * (0.01 + S / workers / 1000)


def traced(folder, sessions, rule=None, **changes):
    """Run four workers, who are always online unless they have sessions."""
    rows = [f"{i},{a},{b}" for i in range(4) for a, b in sessions.get(i, [(0, 1000)])]
    (folder / "sessions.csv").write_text("\n".join(["worker,start,end", *rows]))
    trace = D.Trace(str(folder / "sessions.csv"), clients="worker")
    return experiment(rule, devices={"availability": trace}, **changes).run(None)


def test_diloco_as_workers_that_load_a_peers_state_dict():
    local = rs.Local(rs.optimizers.Adam(0.01, eps=1e-3), steps=3, keep_state=True)
    sim = experiment(workers=5, devices={"dropout": 0.3}, local=local, rounds=8, record="clients")
    result = sim.run(None)
    hand = ByHand(sim)
    shared = nn.Parameter(hand.start.clone())
    outer = torch.optim.SGD([shared], 0.7, momentum=0.9, nesterov=True)
    workers = [nn.Parameter(hand.start.clone()) for _ in range(5)]
    inner = [torch.optim.Adam([y], 0.01, eps=1e-3) for y in workers]
    for _, table in result.cohort().groupby("round"):
        ring = list(table.client[~table.late])
        for i in ring:
            workers[i].data = shared.data.clone()
            hand.train(i, workers[i], inner[i])
        shared.grad = shared.data - average(workers[i].data for i in ring)
        outer.step()
        for k, i in enumerate(table.client[table.late]):
            inner[i].load_state_dict(copy.deepcopy(inner[ring[k % len(ring)]].state_dict()))
    assert result.metrics.joined.sum() > 5
    torch.testing.assert_close(result.x_P, shared.data, rtol=1e-5, atol=1e-6)
    assert result.cohort().bits_up.sum() == pytest.approx(result.metrics.bits_up.iloc[-1])


@pytest.mark.slow
@may_skip
@each_rule
@pytest.mark.parametrize(
    "trouble", [{"dropout": 0.8}, {"dropout": 0.1, "availability": D.Sessions(60, 60)}], ids=["fail", "leave"]
)
def test_as_the_plain_simulator(rule, trouble):
    sim = experiment(rule, workers=7, devices=FIELDS | trouble, rounds=9)
    result = sim.run(None)
    assert result.metrics.joined.sum() > 2
    assert not list(differences(result, Simulator(sim).run()))


def test_a_worker_leaves_misses_a_round_and_pays_for_its_return(tmp_path):
    """It fetches model, outer momentum and Adam's two moments, and the others wait for it."""
    metrics = traced(tmp_path, {3: [(0, 6), (12, 1000)]}, rounds=4).metrics
    rounds = metrics[["sim_seconds", "bits_up", "bits_down", "examples_seen"]].diff()[1:]
    assert metrics[["ring_size", "late", "joined"]][1:].to_numpy().T.tolist() == [
        [4, 3, 3, 4],
        [0, 1, 0, 0],
        [0, 0, 0, 1],
    ]
    fetch = 0.01 + 4 * S / 1000
    waits = [all_reduce(4), all_reduce(3), all_reduce(3), fetch + all_reduce(4)]
    assert list(rounds.sim_seconds - 3) == pytest.approx(waits)
    assert list(rounds.bits_up) == list(rounds.bits_down) == [6 * S, 4 * S, 4 * S, 10 * S]
    assert list(rounds.examples_seen) == [120, 90, 90, 120]


def test_workers_that_fetch_from_one_peer_share_its_link(tmp_path):
    metrics = traced(tmp_path, {i: [(1, 1000)] for i in (1, 2, 3)}).metrics
    assert metrics.sim_seconds[2] == pytest.approx(3 + 0.01 + 3 * 4 * S / 1000 + 3 + all_reduce(4))


def test_a_short_absence_during_an_exchange_costs_the_state(tmp_path):
    metrics = traced(tmp_path, {0: [(0, 3.5), (4, 1000)]}).metrics
    assert list(metrics.ring_size[1:]) == [4, 4]
    assert list(metrics.joined[1:]) == [0, 1]


def test_a_session_must_also_last_through_the_fetch(tmp_path):
    metrics = traced(tmp_path, {0: [(4, 10)]}).metrics
    assert list(metrics.late[1:]) == [0, 1]


@each_rule
def test_the_run_waits_for_workers_and_ends_when_none_returns(rule, tmp_path):
    sessions = {i: [(0, 1), (100, 105.8)] for i in range(4)}
    with pytest.warns(UserWarning, match="A round is skipped|will be available again"):
        result = traced(tmp_path, sessions, rule, rounds=5)
    assert list(result.metrics.ring_size[1:]) == [0, 4]
    assert result.metrics.sim_seconds[1] == 1
    assert result.metrics.sim_seconds[2] > 104


@pytest.mark.slow
@each_rule
def test_without_a_failure_it_is_the_healthy_ring(rule):
    healthy, lucky = (experiment(rule, 7, FIELDS | {"dropout": p}, rounds=3).run(None) for p in (0, 1e-12))
    assert torch.equal(healthy.x_P, lucky.x_P)
    columns = healthy.metrics.columns.drop("seconds")
    assert healthy.metrics[columns].equals(lucky.metrics[columns])


@pytest.mark.slow
@may_skip
@each_rule
def test_each_bandwidth_has_the_time_of_a_run_at_it_also_after_a_resume(rule, tmp_path):
    devices = {"dropout": 0.6, "speed": D.LogNormal(), "jitter": D.LogNormal(sigma=0.3)}
    sim = experiment(rule, devices=devices | {"bandwidths": [300]}, rounds=8)
    sim.replaced(rounds=3).run(tmp_path / "run")
    result = rs.resume(tmp_path / "run", sim)
    assert same(result, sim.run(None))
    alone = experiment(rule, devices=devices | {"up": 300, "down": 300}, rounds=8).run(None)
    np.testing.assert_array_equal(result.metrics.sim_seconds_at_300bit, alone.metrics.sim_seconds)
    assert result.metrics.sim_seconds.is_monotonic_increasing


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 4, 8])
def test_failures_within_some_steps_do_not_depend_on_the_length_of_rounds(steps):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=steps)
    sim = experiment(workers=80, devices={"dropout": 0.25, "dropout_steps": 4}, local=local, rounds=40)
    survive = 1 - sim.run(None).metrics.late.mean() / 80
    assert survive ** (4 / steps) == pytest.approx(0.75, abs=0.04)


class Changed(R.NoLoCo):
    """It may keep other rows."""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"rule": R.Gossip(rs.topologies.Ring())}, "lets clients join"),
        ({"rule": Changed()}, "lets clients join"),
        (
            {"rule": R.NoLoCo(topology=rs.topologies.ExplicitMixing([[0.25] * 4] * 4))},
            "cannot go on with fewer",
        ),
        ({"rule": R.NoLoCo(), "devices": {"dropout": 0.1, "collectives": False}}, "collectives=True"),
        ({"keep": ["*bias"]}, "Simulation.keep"),
        ({"uplink": rs.privacy.GaussianMechanism(1.0, rs.privacy.Clip(1.0), at="client")}, "privacy"),
        ({"devices": {"availability": D.Sessions(), "bandwidths": [1e6]}}, "follows the time"),
        (
            {"devices": {"dropout_steps": 3}, "local": rs.Local(rs.optimizers.SGD(0.1), epochs=1)},
            "Local.steps",
        ),
    ],
)
def test_refusals(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(**{"devices": {"dropout": 0.1}} | changes)
