"""Runs whose actors die or cannot start: the error says why and how to continue, and reservations are released."""

import os
import signal
from unittest.mock import Mock

import pytest
import ray

import raysim as rs
from raysim._actors import actor_pool
from raysim._actors.actor_pool import ActorPool
from raysim._actors.cluster import capacity, placement_groups, reservations as reserving
from raysim._coordinator.launch import drive
from raysim._coordinator.worker_group import HostLost, LocalWorkerGroup
from raysim._report.events import STOP
from tests.coordinator.client_actors import reservations
from tests.coordinator.config_errors import refused
from tests.coordinator.failing import Travelling
from tests.support.experiments import digits, same


@pytest.mark.slow
def test_a_killed_coordinator_is_replaced_and_leaves_no_reservation(ray_session, tmp_path):
    from ray._private.state import actors

    def watch(event):
        if event["kind"] == "checkpoint" and event["round"] == 1:
            named = [a for a in actors().values() if a["ActorClassName"] == "CoordinatorActor"]
            os.kill(next(a["Pid"] for a in named if a["State"] == "ALIVE"), signal.SIGKILL)
        return STOP if event["kind"] == "resumed" else None

    sim = digits(rounds=100_000, checkpoint_every=1, placement=rs.Placement(actors=1))
    result = drive(sim, tmp_path / "run", watch=watch)
    rounds = int(result.metrics["round"].iloc[-1])
    assert same(result, digits(rounds=rounds).run(None))
    assert reservations() == []


@pytest.mark.slow
@pytest.mark.parametrize(("journeys", "who"), [(1, "Client actors")])
def test_an_actor_that_cannot_start_is_reported_as_such(ray_session, journeys, who):
    local = rs.Local(optimizer=Travelling(lr=0.1, journeys=journeys), epochs=1, batch_size=8)
    with refused(rf"{who} .*start.*ModuleNotFoundError.*'mine'"):
        drive(digits(local=local, placement=rs.Placement(actors=1)), None)
    assert reservations() == []


@pytest.mark.filterwarnings("ignore:Client actor 0 died")
def test_a_run_whose_hosts_die_repeatedly_says_how_to_continue(tmp_path, monkeypatch):
    real, rounds = LocalWorkerGroup.exchange, []

    def exchange(self, exchange):
        rounds.append(exchange.plan.round)
        if exchange.plan.round == 3:
            raise HostLost("Client actor 0 died (Why) and started anew.")
        return real(self, exchange)

    monkeypatch.setattr(LocalWorkerGroup, "exchange", exchange)
    sim = digits(rounds=5, checkpoint_every=2)
    with pytest.raises(HostLost, match=r"round 3\b.*raysim resume "):  # the server saves what it has
        sim.run(tmp_path / "run")
    assert rounds.count(3) == 4
    with pytest.raises(HostLost, match="no folder"):
        sim.run(None)


# ---- finding dead actors ------------------------------------------------------------------------------------


def test_busy_actors_are_waited_for_together(monkeypatch):
    """Each may be busy for many minutes."""
    waits = []

    def wait(calls, num_returns, timeout):
        waits.append((list(calls), num_returns, timeout))
        return calls[:2], calls[2:]

    there = ActorPool.__new__(ActorPool)
    there.absent, there.placement = {}, rs.Placement()
    there.actors = [Mock(**{"pid.remote.return_value": name}) for name in ("dead", "alive", "busy", "hung")]
    monkeypatch.setattr(actor_pool.ray, "wait", wait)
    monkeypatch.setattr(actor_pool, "is_alive", lambda call: call == "alive")
    assert there.dead_actors() == [0, 2, 3]
    assert waits == [(["dead", "alive", "busy", "hung"], 4, placement_groups.START)]


def test_new_actors_may_take_as_long_as_new_machines(monkeypatch):
    monkeypatch.setattr(capacity, "growth", lambda: None)
    assert placement_groups.patience(rs.Placement(wait=7.0)) == placement_groups.START + 7.0
    monkeypatch.setattr(capacity, "growth", lambda: capacity.ANYTHING)
    assert placement_groups.patience(rs.Placement(wait=7.0)) == placement_groups.START + reserving.GROW


@pytest.mark.slow
def test_a_process_has_one_cluster(ray_session, closed_port):
    joined, other = ray.get_runtime_context().gcs_address, f"127.0.0.1:{closed_port}"
    placement_groups.connect(rs.Placement(actors=1, address=joined))
    with refused(rf"'{other}'.* {joined}"):
        placement_groups.connect(rs.Placement(actors=1, address=other))
