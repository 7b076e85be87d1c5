"""Work that is late, lost or impossible: what it costs, and what a rule can do without it."""

import math

import numpy as np
import pytest

import raysim as rs
from raysim._coordinator.client_timelines import timeline
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.worker_group import HostLost
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.rule import Rule
from raysim._experiment import config
from raysim._experiment.stop_rules import why_over
from tests.rules.every_rule import FEW
from tests.support import invariants
from tests.support.experiments import arrays, same
from tests.support.personal_models import few

d, r = rs.devices, rs.rules
SLOW = rs.Devices(speed=d.Chosen(clients=(0,), value=0.01))


def many(rule, clients, **changes):
    partition = rs.partitions.IID(clients=clients)
    return few(rule, **({"data": arrays(10 * clients), "partition": partition, "rounds": 5} | changes))


@pytest.mark.slow
def test_clients_that_are_not_drawn_at_random_are_not_hidden_by_it():
    """Their ε is that of whoever took part most often, not that of a uniform sample."""
    noise = rs.privacy.GaussianMechanism(noise_multiplier=2.0, clip=rs.privacy.Clip(norm=0.5), delta=1e-5)

    def epsilons(**fields):
        run = many(r.Averaging(weighting="uniform"), 20, uplink=(noise,), **fields).run(None)
        return run.metrics["epsilon"].to_numpy()[1:]

    by_times = epsilons()  # for everybody took part in every round
    fastest = epsilons(devices=rs.Devices(speed=d.LogNormal()), waiting=d.FirstOf(count=5), cohort=20)
    np.testing.assert_allclose(fastest, by_times)
    reachable = epsilons(devices=rs.Devices(availability=d.Sessions(on=300, off=600)), cohort=5)
    assert np.isclose(reachable[-1], by_times, rtol=1e-6).any()
    assert not np.isclose(epsilons(cohort=5)[-1], by_times, rtol=1e-6).any()


@pytest.fixture
def impatient(monkeypatch):
    """A run gives up after 20 failed tasks in place of thousands."""
    monkeypatch.setattr("raysim._exchange.clock.in_flight_clients.HOPELESS", 20)


def test_a_run_ends_when_no_task_can_be_done(impatient):
    there = rs.Devices(step_seconds=10, availability=d.Sessions(on=20, off=20))  # and a task takes 30 s
    with pytest.warns(UserWarning, match="tasks all failed"):
        result = few(r.FedBuff(buffer=2), rounds=2, devices=there).run(None)
    assert (result.status, result.totals["round"]) == ("finished", 0)


@pytest.mark.filterwarnings("ignore:A round is skipped")
@pytest.mark.parametrize(("rule", "messages"), [(r.Averaging(), 1), (r.MimeLite(), 2)], ids=["one", "two"])
def test_clients_remember_what_they_heard_in_a_skipped_round(rule, messages):
    """The first message is the whole model; the next ones are differences, though no answer came in time."""
    late = {"devices": rs.Devices(step_seconds=10.0), "waiting": d.Deadline(1.0)}
    result = many(rule, 4, rounds=3, downlink=rs.compressors.TopK(0.5), **late).run(None)
    number = len(result.x_P)
    whole = 32 * number
    half = round(number / 2) * (32 + math.ceil(math.log2(number)))
    wanted = [0, whole, whole + half, whole + 2 * half]
    assert result.metrics["bits_down"].tolist() == [4 * messages * bits for bits in wanted]


@pytest.mark.slow
def test_a_rule_is_given_as_many_clients_as_it_needs_or_none():
    trimmed = r.Robust(aggregator=rs.aggregators.TrimmedMean(trim=3))
    sim = many(trimmed, 20, cohort=10, rounds=60, devices=rs.Devices(dropout=0.2))
    with pytest.warns(UserWarning, match="A round is skipped"):
        result = sim.run(None)
    assert result.status == "finished"
    assert result.metrics["late"].max() >= 4
    with pytest.raises(rs.ConfigError, match=r"only 2 clients of a round are counted: .*Krum"):
        many(r.Robust(rs.aggregators.Krum(byzantine=1)), 10, devices=SLOW, waiting=d.FirstOf(count=2))


EVERY = [rule for many in config.classes(Rule).values() for rule in config.examples(many)[:2] if many.waits]


@pytest.mark.slow
@pytest.mark.parametrize("rule", EVERY, ids=repr)
def test_rules_say_how_often_their_server_waits(rule, monkeypatch):
    """Whatever ends a round after a given time relies on it."""
    waits = []
    exchange = Clients.exchange

    def counted(self, asked, compressor=None, sends=True):
        waits.append(sends and asked.reduce != "none" and not asked.measure)
        return exchange(self, asked, compressor, sends)

    monkeypatch.setattr(Clients, "exchange", counted)
    invariants.ragged(rule, invariants.local_for(rule), data=FEW, rounds=1).run(None)
    assert rule.everyone or min(1, rule.exchanges) <= sum(waits) <= rule.exchanges


def test_a_deadline_is_refused_where_it_could_not_be_kept():
    with pytest.raises(rs.ConfigError, match="FedGA send twice a round"):
        few(r.FedGA(beta=0.1), devices=SLOW, waiting=d.Deadline(seconds=150))


@pytest.mark.parametrize("rule", [r.StochasticGradientPush, r.GradientTracking, r.Gossip])
def test_what_neighbours_send_together_takes_one_latency(rule):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1)
    sim = few(
        rule(topology=rs.topologies.Ring()),
        local=local,
        rounds=3,
        devices=rs.Devices(step_seconds=1e-6, latency=1),
    )
    seconds = sim.run(None).metrics["sim_seconds"].to_numpy()
    np.testing.assert_allclose(np.diff(seconds), [2, 1, 1], atol=1e-3)  # the model comes first


@pytest.mark.parametrize("rule", [r.Averaging(), r.FedBuff(buffer=1)], ids=["Averaging", "FedBuff"])
@pytest.mark.parametrize(
    "fields",
    [
        {"step_seconds": 1e7, "speed": d.LogNormal(sigma=50)},
        {"up": 1e-9},
        {"jitter": d.LogNormal(sigma=100)},
    ],
    ids=["speed", "up", "jitter"],
)
def test_times_that_cannot_be_counted_are_refused(rule, fields):
    with pytest.raises(rs.ConfigError, match=r"no more than 1e\+08 s"):
        few(rule, devices=rs.Devices(**fields)).run(None)


@pytest.mark.slow
def test_simulated_time_has_an_end():
    with pytest.warns(UserWarning, match="146 years"):
        result = few(r.Averaging(), rounds=60, devices=rs.Devices(step_seconds=3e7)).run(None)
    assert result.totals["round"] == 52
    assert (np.diff(result.metrics["sim_seconds"]) > 0).all()


@pytest.mark.slow
def test_what_a_step_computes_besides_takes_time():
    """An adversary of ten steps takes ten more gradients a step; SequentialGradAlign one more."""
    devices = rs.Devices(example_seconds=1.0)
    steps = lambda objective=None: rs.Local(
        optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=4, objective=objective
    )
    took = lambda rule, local: (
        few(rule, rounds=1, devices=devices, local=local).run(None).metrics["sim_seconds"].iloc[-1]
    )
    plain = took(r.Averaging(), steps())
    assert took(r.Averaging(), steps(rs.objectives.Adversarial(radius=0.1, steps=10))) == 11 * plain
    full = took(r.FedGA(beta=0.1), steps()) - plain  # one full gradient
    assert took(r.SequentialGradAlign(beta=0.1), steps()) == 2 * plain + full


def test_work_that_is_thrown_away_is_paid_for():
    """Whoever begins a round receives the model and trains, counted or not."""
    fields = {"cohort": 20, "devices": rs.Devices(speed=d.LogNormal())}
    all_20 = many(r.Averaging(), 20, **fields).run(None).totals
    first = many(r.Averaging(), 20, **fields, waiting=d.FirstOf(count=10)).run(None).totals
    assert first["client_updates"] == all_20["client_updates"] == 100
    assert first["bits_down"] == all_20["bits_down"]
    assert first["bits_up"] == all_20["bits_up"] / 2


def test_what_all_clients_hear_is_counted_once():
    """20 clients, 10 of which take part and 4 are counted: the late ones have heard the same broadcast."""
    fields = {
        "cohort": 10,
        "downlink": rs.compressors.TopK(fraction=0.1),
        "devices": rs.Devices(speed=d.LogNormal()),
    }
    all_10 = many(r.Averaging(), 20, **fields).run(None).totals
    first = many(r.Averaging(), 20, **fields, waiting=d.FirstOf(count=4)).run(None).totals
    assert first["bits_down"] == all_10["bits_down"]


@pytest.mark.slow
@pytest.mark.parametrize("rule", [r.Averaging(), r.FedBuff(buffer=3)], ids=lambda rule: type(rule).__name__)
def test_a_round_that_is_done_again_finds_the_same_clients(rule, monkeypatch):
    """Simulated time goes back then, to sessions that are over already."""
    there = rs.Devices(speed=d.LogNormal(), availability=d.Sessions(on=20, off=20))
    sim = many(rule, 20, cohort=4, rounds=30, devices=there)
    once, step, lost = sim.run(None), Coordinator.step, []

    def losing(self, *given, **named):
        server = step(self, *given, **named)
        if self.server.round % 5 == 0 and self.server.round not in lost:
            lost.append(self.server.round)
            raise HostLost("A host died.")
        return server

    monkeypatch.setattr(Coordinator, "step", losing)
    with pytest.warns(UserWarning, match="is repeated"):
        again = sim.run(None)
    assert len(lost) == 6
    assert same(once, again)


def test_a_picture_of_rounds_that_never_end_is_refused(impatient):
    there = rs.Devices(step_seconds=10, availability=d.Sessions(on=20, off=20))
    with pytest.raises(rs.ConfigError, match="tasks all failed"):
        timeline(few(r.FedBuff(buffer=2), devices=there))


ABSENT = rs.Devices(step_seconds=100, availability=d.Sessions(on=20, off=20))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "fields", "said"),
    [
        (r.Averaging(), {"devices": rs.Devices(), "waiting": d.Deadline(seconds=1.0)}, "Deadline"),
        (r.Averaging(), {"devices": rs.Devices(latency=5), "waiting": d.Deadline(seconds=4.0)}, "Deadline"),
        (r.Averaging(), {"devices": ABSENT}, "availability"),
        (r.Averaging(), {"devices": ABSENT, "waiting": d.FirstOf(count=2)}, "availability"),
        (r.FedBuff(buffer=1), {"devices": ABSENT}, "availability"),
    ],
)
@pytest.mark.filterwarnings("ignore")
def test_a_run_in_which_no_client_answers_in_time_says_so(rule, fields, said, impatient):
    result = few(rule, rounds=3, **fields).run(None)
    assert result.status == "finished"
    assert said in result.reason
    assert why_over(result.simulation, result.metrics.to_dict("records")) in ("", result.reason)
