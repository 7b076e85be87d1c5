"""The server's shared link: times worked out by hand, its capacity, and interruptions."""

import numpy as np
import pytest

import raysim as rs
from raysim._coordinator.client_timelines import timeline
from tests.exchange.clock.timed_experiments import N, P, experiment, seconds
from tests.support.experiments import same, stop_after
from tests.system.reference.comparison import differences
from tests.system.reference.simulator import Simulator

ROW = 32.0 * P  # bits per second of a link that carries one model a second
UNEQUAL = {"step_seconds": 0.1, "speed": rs.devices.LogNormal(), "up": 3 * ROW, "latency": 0.01}
RULES = [rs.rules.Averaging(), rs.rules.FedBuff(buffer=2), rs.rules.FedAsync()]
name = lambda part: type(part).__name__


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "round"),
    [
        ({"server_up": ROW}, 3 + 6),
        ({"server_down": ROW / 2}, 12 + 3),
        ({"server_up": ROW, "server_down": ROW}, 6 + 3 + 6),
        ({"server_up": ROW, "speed": rs.devices.Chosen((2,), 0.25, 1.0)}, 12 + 1),  # the others are through
        ({"server_up": ROW, "up": rs.devices.Chosen((2,), ROW / 20, ROW)}, 3 + 20),
        ({"server_up": N * ROW, "up": ROW, "server_down": N * ROW, "down": ROW}, 1 + 3 + 1),  # just enough
        ({"server_up": ROW, "up": rs.devices.Chosen((2,), ROW / 8, ROW)}, 3 + 8),  # the others take the rest
    ],
)
def test_rounds_by_hand(fields, round):
    np.testing.assert_allclose(seconds(experiment(devices=rs.Devices(**fields))), np.arange(5) * round)


@pytest.mark.slow
@pytest.mark.parametrize("link", ["server_up", "server_down"])
@pytest.mark.parametrize("unit", [1.0, 1 / 9, 2 / 3])
def test_equal_messages_meet_a_deadline_together(link, unit):
    devices = rs.Devices(step_seconds=unit, **{link: ROW / unit})
    late = lambda limit: (
        experiment(devices=devices, waiting=rs.devices.Deadline(limit)).run(None).metrics["late"]
    )
    assert late(9 * unit).tolist()[1:] == [0] * 4
    with pytest.warns(UserWarning, match="skipped"):
        assert late(8.999 * unit).tolist()[1:] == [N] * 4


def test_late_clients_delay_the_downloads_of_the_others():
    devices = rs.Devices(server_down=ROW, speed=rs.devices.Chosen((0,), 1.0, 0.01))
    result = experiment(devices=devices, waiting=rs.devices.FirstOf(1), record="clients").run(None)
    assert result.cohort().query("not late")["sim_seconds"].tolist() == [6 + 3] * 4
    assert result.metrics["sim_seconds"].tolist() == [0, 9, 18, 27, 36]


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedAsync()], ids=name)
def test_a_client_that_leaves_frees_its_share(rule, tmp_path):
    """Four clients leave after three seconds, when all have half of the model."""
    file = tmp_path / "there.csv"
    file.write_text("client,start,end\n" + "".join(f"{i},0,{3 if i < 4 else 90}\n" for i in range(N)))
    devices = rs.Devices(server_down=ROW, availability=rs.devices.Trace(str(file)))
    assert seconds(experiment(devices=devices, rule=rule, rounds=1))[1] == 3 + 1 + 3


@pytest.mark.parametrize("link", ["server_up", "server_down"])
def test_a_rule_that_does_not_wait_by_hand(link):
    sim = experiment(devices=rs.Devices(**{link: ROW}), rule=rs.rules.FedAsync(), rounds=15)
    np.testing.assert_allclose(seconds(sim)[1:], 9 * (1 + np.arange(15) // N))
    assert {end - begin for what, _, begin, end in timeline(sim).spans if what == "computes"} == {3}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "speed"),
    [
        (rs.rules.Averaging(), rs.devices.LogNormal()),
        (rs.rules.FedBuff(buffer=2), 3.0),
        (rs.rules.FedAsync(), 3.0),
        (rs.rules.FedAsync(), rs.devices.LogNormal()),
        (rs.rules.AsyncDiLoCo(grace=0.2), rs.devices.LogNormal()),
    ],
    ids=name,
)
def test_a_link_with_room_changes_no_bit(rule, speed):
    fields = UNEQUAL | {
        "speed": speed,
        "down": 7 * ROW,
        "dropout": 0.1,
        "availability": rs.devices.Sessions(9, 1),
    }
    run = lambda **link: experiment(devices=rs.Devices(**fields, **link), rule=rule, rounds=20).run(None)
    limited, free = run(server_up=N * 3 * ROW, server_down=N * 7 * ROW), run()
    assert limited.metrics["sim_seconds"].equals(free.metrics["sim_seconds"])
    np.testing.assert_allclose(limited.x_P, free.x_P, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "links"),
    [
        pytest.param(rs.rules.FedAsync(), ("server_up",), id="up"),
        pytest.param(rs.rules.FedAsync(), ("server_down",), id="down"),
        pytest.param(rs.rules.FedBuff(buffer=3), ("server_up", "server_down"), id="both"),
    ],
)
def test_many_arrivals_as_in_the_plain_simulator(rule, links):
    """Some tasks fail only because they are delayed: nothing of their training may stay."""
    chosen = rs.devices.Chosen
    devices = rs.Devices(
        speed=chosen((0, 3), 0.7, 2.0),
        up=chosen((1,), ROW / 8, 2 * ROW),
        latency=chosen((2, 3), 0.3, 0.1),
        availability=rs.devices.Sessions(14, 3),
        **dict.fromkeys(links, ROW / 2),
    )
    local = rs.Local(rs.optimizers.SGD(lr=0.1, momentum=0.5), steps=3, batch_size=5, keep_state=True)
    sim = experiment(devices=devices, rule=rule, local=local, cohort=4, rounds=15 // rule.arrivals)
    result = sim.run(None)
    assert result.metrics["lost"].sum() > 0
    assert not list(differences(result, Simulator(sim).run()))


@pytest.mark.slow
@pytest.mark.parametrize("uplink", [(), (rs.compressors.Sign(),)], ids=["in full", "signs"])
@pytest.mark.parametrize("rule", RULES, ids=name)
def test_a_narrow_link_is_full_and_a_wide_one_changes_nothing(rule, uplink):
    run = lambda **link: experiment(devices=rs.Devices(**UNEQUAL, **link), rule=rule, uplink=uplink, rounds=8)
    last = run(server_up=1.0).run(None).metrics.iloc[-1]
    in_flight = 0 if rule.waits else N * last["bits_up"] / last["client_updates"]
    assert last["bits_up"] <= last["sim_seconds"] < 1.01 * (last["bits_up"] + in_flight)
    np.testing.assert_allclose(seconds(run(server_up=1e11, server_down=1e11)), seconds(run()), atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES, ids=name)
def test_messages_in_flight_survive_an_interruption(rule, tmp_path, monkeypatch):
    devices = rs.Devices(**UNEQUAL, server_up=ROW, server_down=ROW, availability=rs.devices.Sessions(30, 3))
    sim = experiment(devices=devices, rule=rule, rounds=12)
    with monkeypatch.context() as patch:
        stop_after(patch, 3)
        sim.run(tmp_path / "cut")
    resumed, whole = rs.resume(tmp_path / "cut", sim), sim.run(None)
    assert same(resumed, whole)
    assert resumed.metrics["sim_seconds"].equals(whole.metrics["sim_seconds"])


def test_messages_between_clients_pass_by_the_server():
    devices, ring = rs.Devices(server_up=1.0), rs.topologies.Ring()
    assert seconds(experiment(devices=devices, rule=rs.rules.Gossip(ring))).tolist() == [0, 3, 6, 9, 12]
    with pytest.raises(rs.ConfigError, match="server_up"):
        experiment(devices=devices, rule=rs.rules.ADPSGD(ring))


def test_a_delay_of_years_is_refused():
    with pytest.raises(rs.ConfigError, match="simulated time"):
        experiment(devices=rs.Devices(server_up=ROW / 9e7)).run(None)
