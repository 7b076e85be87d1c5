"""Devices: distributions, sessions, traces; and what is refused."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._core import streams
from raysim._core.server_state import ServerState
from raysim._exchange.clock.base_classes import NEVER, SECOND, Availability, Distribution
from raysim._exchange.clock.client_times import ClientTimes
from raysim._exchange.clock.in_flight_clients import InFlightQueue
from raysim._experiment import config
from tests.support.experiments import digits

d = rs.devices
MANY = np.arange(20_000)
KEY = streams.key(3, "test", torch.from_numpy(MANY))


@pytest.mark.parametrize(
    "numbers", [e for c in config.classes(Distribution).values() for e in config.examples(c)], ids=repr
)
def test_numbers_are_positive_and_do_not_depend_on_who_else_is_asked(numbers):
    all_N = numbers.draw(KEY, MANY)
    assert (all_N > 0).all()
    some = np.array([7, 3, 19_999])
    np.testing.assert_array_equal(numbers.draw(KEY[some], some), all_N[some])


def test_distributions_are_what_they_say():
    draw = lambda numbers: numbers.draw(KEY, MANY)
    logs = np.log(draw(d.LogNormal(median=3.0, sigma=0.7)))
    assert abs(logs.mean() - np.log(3)) < 0.02
    assert abs(logs.std() - 0.7) < 0.02
    slow = 2.0 / draw(d.Pareto(shape=1.0, cap=50.0, highest=2.0))
    assert abs((slow > 2).mean() - 1 / 2) < 0.02
    assert abs((slow > 10).mean() - 1 / 10) < 0.01
    assert slow.max() == 50
    uniform = draw(d.Uniform(low=2.0, high=3.0))
    assert 2 <= uniform.min() < 2.01 < 2.99 < uniform.max() <= 3
    tiers = draw(d.Tiers(values=[1.0, 0.25], shares=[0.7, 0.3]))
    assert abs((tiers == 1).mean() - 0.7) < 0.02
    assert draw(d.Chosen(clients=[2, 4], value=0.5))[:5].tolist() == [1, 1, 0.5, 1, 0.5]


@pytest.mark.parametrize(
    "there", [e for c in config.classes(Availability).values() for e in config.examples(c)], ids=repr
)
def test_sessions_follow_from_time_alone(there):
    """Who is there stays until it leaves, and not longer; who is not comes at the next moment that it says."""
    ids = MANY[:300]
    key_C = KEY[:300]
    for hours in (0.0, 0.3, 7.7, 55.1):
        now_C = np.full(300, round(hours * 3600 * SECOND))
        next_C = there.next(now_C, key_C, ids)
        assert (next_C >= now_C).all()
        np.testing.assert_array_equal(there.next(next_C, key_C, ids), next_C)
        between_C = now_C + (next_C - now_C) // 2
        np.testing.assert_array_equal(there.next(between_C, key_C, ids), np.maximum(next_C, between_C))
        left_C = there.until(next_C, key_C, ids)
        assert (left_C > next_C).all()
        np.testing.assert_array_equal(there.next(left_C - 1, key_C, ids), left_C - 1)


def test_sessions_are_as_long_as_they_say():
    there, moments = d.Sessions(on=300.0, off=600.0), np.linspace(0, 86_400, 400)
    at = [np.full(500, round(t * SECOND)) for t in moments]
    share = np.mean([there.next(a, KEY[:500], MANY[:500]) == a for a in at])
    assert abs(share - 1 / 3) < 0.01


def trace(folder, text):
    file = folder / "trace.csv"
    file.write_text("client,start,end\n" + text)
    return str(file)


def test_a_trace_is_followed(tmp_path):
    path = trace(tmp_path, "1,0,5\n0,2,4\n0,6,9\n1,7,8\n")
    ids, at = np.array([0, 1]), lambda *seconds: np.array(seconds) * SECOND
    once, again = d.Trace(path), d.Trace(path, repeat=True)
    once.fit(2)
    assert (once.next(at(0, 0), KEY[:2], ids) == at(2, 0)).all()
    assert (once.next(at(4, 5), KEY[:2], ids) == at(6, 7)).all()
    assert (once.until(at(6, 7), KEY[:2], ids) == at(9, 8)).all()
    assert (once.next(at(8, 8), KEY[:2], ids) == [8 * SECOND, NEVER]).all()
    assert (again.next(at(9, 8), KEY[:2], ids) == at(11, 9)).all()
    assert (again.until(at(11, 9), KEY[:2], ids) == at(13, 14)).all()


def test_sessions_that_touch_are_one(tmp_path):
    ids, at = np.array([0, 1]), lambda *seconds: np.array(seconds) * SECOND
    path = trace(tmp_path, "0,0,10\n0,10,20\n0,20,30\n1,0,10\n1,20,30\n")
    once, again = d.Trace(path), d.Trace(path, repeat=True)
    assert (once.until(at(3, 3), KEY[:2], ids) == at(30, 10)).all()
    assert (once.next(at(12, 12), KEY[:2], ids) == at(12, 20)).all()
    assert (again.until(at(5, 55), KEY[:2], ids) == [NEVER, 70 * SECOND]).all()
    always = d.Sessions(on=60, off=0)
    assert (always.until(at(3, 59), KEY[:2], ids) == NEVER).all()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("0,1.7e9,1.8e9\n1,0,4\n", "dates"),
        ("0,0,5\n7,1,2\n", "names client 7"),
        ("0,0,5\n", "1 of 2 clients"),
        ("0,0,5\n1,3,2\n", "client 1 ends before it begins"),
        ("0,0,5\n1,x,4\n", "column 'start' must hold numbers"),
        ("0,0,5\n1,-2,4\n", "column 'start' must hold numbers"),
        ("0,0,5\n1.5,2,4\n", "column 'client' must hold client numbers"),
    ],
)
def test_traces_that_cannot_be(tmp_path, text, said):
    devices = rs.Devices(availability=d.Trace(trace(tmp_path, text)))
    with pytest.raises(rs.ConfigError, match=said):
        digits(partition=rs.partitions.IID(clients=2), cohort=1, devices=devices).run(None)


@pytest.mark.slow
def test_a_run_ends_when_nobody_will_come_again(tmp_path):
    path = trace(tmp_path, "0,0,5\n1,0,9\n")
    devices = rs.Devices(step_seconds=0.5, availability=d.Trace(path))
    for rule in (rs.rules.Averaging(), rs.rules.FedBuff(buffer=1), rs.rules.FedAsync()):
        sim = digits(
            partition=rs.partitions.IID(clients=2), cohort=2, devices=devices, rule=rule, rounds=50,
            local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8),
        )  # fmt: skip
        with pytest.warns(UserWarning, match="ends after round"):
            result = sim.run(None)
        assert result.status == "finished"
        assert 0 < result.totals["round"] < 50
        assert "Devices.availability" in result.reason
        assert result.metrics["round"].iloc[-1] == result.totals["round"]


def refused(part, **changes):
    """The error names this part of the experiment."""
    with pytest.raises(rs.ConfigError, match=part):
        digits(**({"devices": rs.Devices()} | changes))


@pytest.mark.parametrize(
    "fields",
    [
        {"speed": -1.0},
        {"step_seconds": 0.0},
        {"latency": -0.1},
        {"up": float("inf")},
        {"dropout": 1.0},
        {"step_seconds": 2.0, "example_seconds": 0.1},
        {"jitter": d.Chosen(clients=[0], value=2.0)},
    ],
    ids=lambda fields: " ".join(fields),
)
def test_impossible_devices_are_refused(fields):
    with pytest.raises(rs.ConfigError, match=[*fields][-1]):
        rs.Devices(**fields)


def test_devices_and_waiting_must_suit_the_experiment():
    r, natural = rs.rules, rs.compressors.Natural()
    refused("Simulation.devices", devices=None, waiting=d.FirstOf(2))
    refused("FirstOf.count", waiting=d.FirstOf(9))
    refused("Deadline.at_least", waiting=d.Deadline(seconds=1.0, at_least=9))
    refused("Chosen.clients", devices=rs.Devices(speed=d.Chosen(clients=[30], value=2.0)))
    ring = r.Gossip(topology=rs.topologies.Ring())
    refused("Devices.dropout", rule=ring, cohort=None, devices=rs.Devices(dropout=0.1))
    refused("Simulation.waiting", rule=ring, cohort=None, waiting=d.FirstOf(2))
    refused("RandomPush", rule=r.Gossip(topology=rs.topologies.RandomPush()), cohort=None)
    refused("Simulation.waiting", rule=r.FedBuff(), waiting=d.FirstOf(2))
    refused("Simulation.downlink", rule=r.FedBuff(), downlink=natural)
    refused("Simulation.probes", rule=r.FedBuff(), probes=(rs.probes.Drift(),))
    refused("Simulation.uplink", rule=r.AsyncEASGD(), cohort=None, uplink=(natural,))
    refused("cohort", rule=r.FedBuff(), cohort=31)
    local = lambda **length: rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), work="equal time", **length)
    refused("Simulation.devices", devices=None, local=local(steps=2))
    refused("Local.work", rule=r.FedBuff(), local=local(steps=2))
    refused("epochs=2", local=local(epochs=2))


@pytest.mark.slow
def test_a_million_devices_take_little_memory():
    """What is held for each of them, without waiting and with sessions: under 100 bytes."""
    devices = rs.Devices(
        speed=d.LogNormal(), up=d.LogNormal(median=1e6), down=d.Pareto(highest=1e7), availability=d.Sessions()
    )
    local, N = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=1), 1_000_000
    times = ClientTimes(devices, local, 0, np.ones(N, np.int64))
    flight = InFlightQueue(
        times, 1000, np.full(N, SECOND), np.ones(N, int), lambda ids, steps: steps * SECOND
    )
    flight.begin(np.arange(1000), ServerState())
    flight.take(100, 0)
    in_rounds = bytes_each(times, N)
    assert in_rounds <= 24
    assert in_rounds + bytes_each(flight, N) + bytes_each(flight.draws.presence, N) < 100


def bytes_each(owner, N):
    """Bytes per client of an object's arrays, but for views of a single number. One with two names counts once."""
    values = {id(v): v for v in vars(owner).values()}.values()
    held = [v for v in values if isinstance(v, (np.ndarray, bytearray)) and len(v) == N]
    return sum(
        1 if isinstance(v, bytearray) else v.itemsize
        for v in held
        if isinstance(v, bytearray) or v.strides[0]
    )
