"""Clients in actors: the same bits as in this process, whatever happens to the actors."""

import os
import signal
import threading
from dataclasses import replace

import pytest
import ray
import torch
from torch import nn

import raysim as rs
from raysim._actors.cluster import placement_groups
from raysim._actors.ray_worker_group import RayWorkerGroup
from raysim._clients.hardware.threads import _job_pool
from raysim._coordinator.listeners.events import EventLog
from raysim._core.interfaces import DataError
from raysim._report.events import Warned
from raysim.rules.client_models import adapt, begin
from tests.actors.pretend_nodes import Cluster
from tests.coordinator.client_actors import KEPT, conducted, on
from tests.coordinator.config_errors import refused
from tests.coordinator.failing import Faulty
from tests.probes.every_probe import ALL
from tests.support.experiments import arrays, digits, diverging, same, stop_after

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session")]


@pytest.fixture(scope="module")
def on_two(ray_session):
    """Runs an experiment on two actors, which wait for the next one as they do in a notebook."""
    reserved = placement_groups.reserve(on(2), lambda text: None)
    waiting = replace(reserved, own=False, again=True)
    yield lambda sim, *more, **named: conducted(
        sim.replaced(placement=on(2)), *more, **named, reserved=waiting
    )
    reserved.release()


def test_resume_on_another_number_of_actors(tmp_path, on_two):
    sim = digits(local=KEPT, rounds=8, checkpoint_every=1)
    on_two(sim.replaced(rounds=3), tmp_path / "run")
    with pytest.MonkeyPatch.context() as patch:
        three = Cluster(patch, 3).placement
        conducted(sim.replaced(rounds=5, placement=three), tmp_path / "run", resume=True)
    assert same(sim.run(None), on_two(sim, tmp_path / "run", resume=True))


def test_an_actor_without_clients_does_not_change_results(on_two):
    """One block holds everyone."""
    sim = digits(execution=rs.Execution(block=8), rounds=2)
    assert same(sim.run(None), on_two(sim))


def test_probes_measure_the_same(on_two):
    """With models of clients and tensors in the server's state."""
    sim = digits(rule=rs.rules.Leader(pull_at="step"), local=KEPT, cohort=None, rounds=3, probes=ALL)
    assert same(sim.run(None), on_two(sim))


def test_the_server_steps_on_no_more_cores_than_its_actors_have(on_two):
    rule = rs.rules.Averaging(rs.optimizers.Adam(lr=0.01))
    sim = digits(model=rs.models.MLP(hidden=(8192,)), rule=rule, cohort=2, rounds=2)
    _job_pool.cache_clear()  # only new threads are profiled
    names = set()
    threading.setprofile(lambda *_: names.add(threading.current_thread().name))
    try:
        result = on_two(sim)
    finally:
        threading.setprofile(None)
    assert "jobs_0" not in names  # each has half a CPU
    assert same(sim.run(None), result)


# ---- means that stay on the actors ---


RING = rs.topologies.Ring()
GOSSIP = rs.rules.Gossip(RING)


def gossiping(rule=GOSSIP, **changes):
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8)
    usual = {"partition": rs.partitions.IID(clients=8), "cohort": None, "rounds": 5, "evaluate_every": 4}
    return digits(rule=rule, local=local, **usual | changes)


@pytest.fixture
def summed(monkeypatch):
    """The rounds, from 1, whose sums the actors have sent."""
    exchange = RayWorkerGroup.exchange
    rounds = []

    def watched(self, request):
        assert request.hold is None or len(request.hold.wanted) <= 1  # older sums are freed
        answers = exchange(self, request)
        if answers[0].nodes:
            rounds.append(request.plan.round + 1)
        return answers

    monkeypatch.setattr(RayWorkerGroup, "exchange", watched)
    return rounds


@pytest.mark.parametrize(
    "rule",
    [
        GOSSIP,
        rs.rules.Gossip(RING, "combine-then-adapt"),
        rs.rules.GossipAGA(RING, period=9),
        rs.rules.StochasticGradientPush(RING),
        rs.rules.ChocoSGD(RING),
        rs.rules.ExactDiffusion(RING),
        rs.rules.GradientTracking(RING),
        rs.rules.NoLoCo(),
        rs.rules.Leader(),
    ],
    ids=lambda rule: type(rule).__name__,
)
def test_a_mean_travels_only_in_rounds_that_measure_it(on_two, summed, rule):
    assert same(gossiping(rule).run(None), on_two(gossiping(rule)))
    assert summed == [1, 2, 4, 5]  # the first two have digests


@pytest.mark.parametrize(
    "sim",
    [
        gossiping(stop=[rs.Stop(client_updates=20)]),
        gossiping(probes=ALL),
        gossiping(rs.rules.Gossip(RING, period=2)),
        diverging(rule=GOSSIP, evaluate_every=50),
    ],
    ids=["budget", "probes", "period", "divergence"],
)
def test_a_mean_is_there_for_whoever_needs_it(on_two, sim):
    assert same(sim.run(None), on_two(sim))


def test_a_mean_is_fetched_for_a_checkpoint_of_any_round(tmp_path, monkeypatch, on_two, summed):
    with monkeypatch.context() as patch:
        stop_after(patch, 3)
        stopped = on_two(gossiping(), tmp_path / "run")
    assert torch.equal(stopped.x_P, gossiping(rounds=3).run(None).x_P)
    assert same(gossiping().run(None), on_two(gossiping(), tmp_path / "run", resume=True))
    assert summed == [1, 2, 3, 1, 2, 4, 5]  # resuming repeats two rounds


def test_a_mean_that_is_lost_with_its_actor_is_computed_again(tmp_path, monkeypatch, on_two):
    exchange = RayWorkerGroup.exchange
    killer = Killer()

    def killing(self, request):
        if request.collect is not None and request.plan.round == 2:
            killer.kill(self.actors[1])
        return exchange(self, request)

    monkeypatch.setattr(RayWorkerGroup, "exchange", killing)
    sim = gossiping(checkpoint_every=1)
    assert same(sim.run(None), on_two(sim, tmp_path / "run"))
    assert killer.killed


# ---- actors that die -------------------------------------------------------------------------------------------------


class Killer:
    """Kills a client actor, once."""

    def __init__(self):
        self.killed = None

    def kill(self, actor):
        """Unless it has been done."""
        if self.killed is None:
            self.killed = ray.get(actor.pid.remote())
            os.kill(self.killed, signal.SIGKILL)


@pytest.mark.parametrize(
    "changes",
    [{}, {"local": KEPT}],
    ids=["nothing kept", "from the start"],
)
def test_an_actor_killed_in_a_round_does_not_change_results(tmp_path, monkeypatch, on_two, changes):
    exchange, killer, log = RayWorkerGroup.exchange, Killer(), EventLog()

    def killing(self, what):
        if what.plan.round == 3:
            killer.kill(self.actors[1])
        return exchange(self, what)

    monkeypatch.setattr(RayWorkerGroup, "exchange", killing)
    sim = digits(rounds=5, checkpoint_every=0, **changes)
    assert same(sim.run(None), on_two(sim, tmp_path / "run", log=log))
    assert killer.killed
    assert any(isinstance(event, Warned) and "died" in event.text for event in log.events)


def test_an_actor_killed_between_training_and_mixing_does_not_change_results(tmp_path, monkeypatch, on_two):
    """The clients of the other actor have trained by then."""
    sim = digits(
        rule=rs.rules.Gossip(rs.topologies.Ring()), local=KEPT, cohort=None, rounds=3, checkpoint_every=1
    )
    expected, killer, whole_round = sim.run(None), Killer(), rs.rules.Gossip.round

    def killing(rule, clients, server):
        if server.round == 2 and not killer.killed:
            begin(clients, server)
            clients.run(adapt)
            killer.kill(clients.worker_group.actors[1])
        return whole_round(rule, clients, server)

    monkeypatch.setattr(rs.rules.Gossip, "round", killing)
    assert torch.equal(on_two(sim, tmp_path / "run").x_P, expected.x_P)
    assert killer.killed


# ---- what the caller gets --------------------------------------------------------------------------------------------


def test_the_callers_network_is_not_changed(tmp_path):
    net = nn.Linear(5, 3)
    before = {name: value.clone() for name, value in net.state_dict().items()}
    sim = rs.Simulation(
        data=arrays(),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Custom(lambda: net),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=5),
        rounds=2,
    )
    there = sim.replaced(placement=on(1)).run(f"file://{tmp_path}/run")
    model = there.model()
    assert same(sim.run(None), there)
    assert torch.equal(model.weight.reshape(-1), there.x_P[:15])
    assert all(torch.equal(before[name], value) for name, value in net.state_dict().items())
    assert torch.equal(rs.Result.read(tmp_path / "run").weights()["bias"], model.bias)
    assert there.totals == {"round": 2, **{n: there.metrics[n].iloc[-1] for n in list(there.totals)[1:]}}


def test_a_run_that_is_refused_leaves_no_folder(tmp_path):
    with pytest.raises(DataError, match=r"No file at .*nowhere\.npz"):
        digits(data=rs.data.Npz("nowhere.npz"), placement=on(1)).run(tmp_path / "lost")
    assert not (tmp_path / "lost").exists()


def test_client_error_names_client_round_and_line(on_two):
    with pytest.raises(rs.ClientError) as error:
        on_two(digits(rule=Faulty(client=7, round_=1), cohort=None))
    text = str(error.value)
    assert "ValueError for client 7 in round 1: no more" in text
    assert 'raise ValueError("no more")' in text
    assert text.count("no more") == 3  # headline, source line, exception: said once


def test_too_many_actors_or_gpus_are_refused_with_the_numbers():
    with refused(r"40 CPUs, but the cluster has 4"):
        digits(placement=rs.Placement(actors=40)).run(None)
    with refused(r"1 GPUs, but the cluster has 0"):
        digits(placement=rs.Placement(actors=2, gpus_per_actor=0.5)).run(None)
