"""The pool on a real Ray: its limit, what it gives back, processes that die, and client actors that stay."""

import os
import time

import pytest
import ray

import raysim as rs
from raysim._coordinator.worker_group import HostLost
from raysim._jobs import ray_worker_pool, worker_pool
from raysim._jobs.event_reporting import job_reporting_context
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner
from tests.support.processes import until
from tests.tuning.parts import refused, tiny

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session", "blank_figures")]


def groups():
    return sum(group["state"] != "REMOVED" for group in ray.util.placement_group_table().values())


def test_the_pool_grows_to_its_limit_shrinks_and_survives_its_calls(monkeypatch):
    monkeypatch.setattr(ray_worker_pool.RayPool, "idle_seconds", 1.0)
    monkeypatch.setattr(worker_pool, "RETRIES", 1)
    lines, before = [], groups()
    runner = PoolRunner(rs.Placement(), Hardware(most=2))

    def fail():
        class Odd(Exception):
            def __init__(self, a, b):
                super().__init__(f"{a} and {b}")

        raise Odd(1, 2)

    with job_reporting_context("sweep", "", tell=lines.append), runner.active():
        held = runner.each(lambda _: runner.call(lambda: time.sleep(0.2)) or groups() - before, range(6))
        assert max(held) == 2
        with pytest.raises(RuntimeError, match="1 and 2"):
            runner.call(fail)
        with pytest.raises(HostLost, match="died 2 times"):
            runner.call(lambda: os._exit(1))
        until(lambda: runner.call(os.getpid) and groups() == before + 1)
        assert runner.call(os.getpid) != os.getpid()
    assert groups() == before
    assert sum("lost its process" in line for line in lines) == 1


def test_client_actors_serve_all_runs_of_a_tuned_study(tmp_path):
    class Noted(rs.rules.Scaffold):
        def round(self, clients, server):
            for actor in getattr(clients.worker_group, "actors", ()):
                (tmp_path / str(ray.get(actor.pid.remote()))).touch()
            return super().round(clients, server)

    def table(**placement):
        variants = {"it": tiny(rule=Noted(), placement=rs.Placement(**placement))}
        return rs.Study("s", variants, 2, tune={"trials": 5}, concurrent=1).run(None).table()

    assert table(actors=2)["loss"].equals(table()["loss"])
    assert len(list(tmp_path.iterdir())) == 2


def test_a_variant_without_room_is_refused_before_any_run(tmp_path):
    variants = {"small": tiny(), "large": tiny(placement=rs.Placement(actors=9))}
    with refused("need 9 CPUs"):
        rs.Study("s", variants).run(tmp_path)
    assert not list(tmp_path.iterdir())
