"""Resources that others have, that the cluster may grow to, and that it can never have; a run without client actors."""

import math
import os
import time
from collections import Counter
from types import SimpleNamespace

import pytest
import ray
from hypothesis import given, strategies as st
from ray._private import ray_constants, services

import raysim as rs
from raysim._actors.cluster import capacity, node_report_script, placement_groups, reservations as reserving
from raysim._actors.cluster.bundles import actor_bundles, actors_per_bundle, bundles_per_node
from raysim._coordinator.launch import drive, needs_coordinator_actor
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from tests.coordinator.client_actors import reservations
from tests.coordinator.config_errors import refused
from tests.support.experiments import digits, same

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session")]  # four CPUs, no GPU


@pytest.fixture
def taken():
    """Three of the four CPUs, by other work."""
    group = ray.util.placement_group([{"CPU": 1}] * 3)
    assert group.wait(60)
    yield lambda: ray.util.remove_placement_group(group)
    ray.util.remove_placement_group(group)
    await_free(4)


def await_free(cpus):
    """Until so many CPUs are free again: what was removed is given back a moment later."""
    end = time.monotonic() + 120
    while ray.available_resources().get("CPU", 0) < cpus:
        assert time.monotonic() < end, ray.available_resources()
        time.sleep(0.05)


@pytest.fixture
def soon(monkeypatch):
    """Words about waiting come at once."""
    monkeypatch.setattr(reserving, "QUIET", 0.0)


def test_runs_wait_for_resources_in_use(taken, soon):
    told = []

    def tell(text):
        told.append(text)
        taken()  # the other work ends

    placement_groups.reserve(rs.Placement(actors=2, wait=120), tell).release()
    (text,) = told
    assert "needs 2 x (1 CPU), free: 1 CPUs" in text


def test_waiting_for_resources_ends(taken):
    with refused(r"2 x \(1 CPU\).* 1 s.*placement\.wait"):
        placement_groups.reserve(rs.Placement(actors=2, wait=1.0), lambda text: None)
    assert len(reservations()) == 1  # only the other work's


def test_actors_too_large_for_any_node_are_refused(monkeypatch):
    monkeypatch.setattr(capacity, "nodes", lambda on=None: [{"CPU": 2.0}, {"CPU": 2.0}])
    with refused(r"3 CPU.*2 CPU, 0 GPU; 2 CPU, 0 GPU"):
        placement_groups.reserve(rs.Placement(actors=1, cpus_per_actor=3), lambda text: None)


def test_bundles_go_whole_onto_nodes():
    """By hand: 5 CPUs hold two of 2, 3 CPUs one, and a node without GPUs none that needs one."""
    cluster = capacity.AutoscalingLimits(
        [({"CPU": 5.0}, 1), ({"CPU": 3.0, "GPU": 2.0}, 2), ({"CPU": 8.0}, 0)]
    )
    just = lambda growth, bundle, n: growth.holds([bundle] * n) and not growth.holds([bundle] * (n + 1))
    assert just(cluster, {"CPU": 2.0}, 4)
    assert just(cluster, {"CPU": 1.0, "GPU": 1.0}, 4)
    assert just(capacity.AutoscalingLimits(cluster.kinds, most=2), {"CPU": 2.0}, 3)  # the best two nodes
    assert cluster.holds([{"CPU": 2.0, "GPU": 1.0}] * 2 + [{"CPU": 1.0, "GPU": 0.5}])
    assert not cluster.holds([{"CPU": 2.0, "GPU": 1.0}] * 2 + [{"CPU": 1.5, "GPU": 0.75}])
    assert bundles_per_node({"CPU": 0.1}, {"CPU": 0.3}) == 3  # though 0.3 / 0.1 < 3
    assert capacity.AutoscalingLimits([({"CPU": 1.0}, math.inf)]).holds([{"CPU": 1.0}] * 100_000)


@given(st.integers(1, 40), st.integers(1, 300), st.integers(1, 100))
def test_bundles_hold_their_actors_and_no_others(actors, cpus, gpus):
    """In Ray's arithmetic, which cuts amounts to four decimals."""
    place = rs.Placement(actors, cpus / 100, gpus / 100)
    units, found = lambda amount: int(amount * 10_000), actor_bundles(place)
    numbers = Counter(i // actors_per_bundle(place) for i in range(actors))
    assert len(found) == len(numbers)
    for bundle, number in zip(found, numbers.values(), strict=True):
        assert units(bundle["CPU"]) == number * units(place.cpus_per_actor)
        assert number * units(place.gpus_per_actor) <= units(bundle["GPU"]) <= 10_000


GROWS = """
head_node_type: head
max_workers: 10
available_node_types:
  head: {resources: {CPU: 1}}
  small: {resources: {CPU: 4}, max_workers: 3}
  gpu: {resources: {CPU: 8, GPU: 2}}
"""


@pytest.fixture
def grows(tmp_path, monkeypatch):
    """An autoscaler started with GROWS serves this cluster."""
    file = tmp_path / "cloud.yaml"
    file.write_text(GROWS)
    monitors = [{"logs-dir": "y"}, {"autoscaling-config": str(file)}]
    monkeypatch.setattr(node_report_script, "monitors", lambda address: monitors)
    return file


def test_growth_from_the_launchers_configuration(monkeypatch, grows):
    kinds = [({"CPU": 4}, 3), ({"CPU": 8, "GPU": 2}, 10)]
    assert capacity.growth() == capacity.AutoscalingLimits(kinds, most=10, head={"CPU": 1})
    grows.unlink()
    assert capacity.growth() is None
    monkeypatch.setenv(capacity.KUBERAY, "1")
    assert capacity.growth() is None  # this head has a monitor that does not scale
    monkeypatch.setattr(node_report_script, "monitors", lambda address: [])
    assert capacity.growth().holds([{"CPU": 64, "GPU": 8}] * 1000)


def test_growth_from_rays_state(monkeypatch):
    from ray._private.state import state

    kinds = (({"CPU": 4}, 3), ({"CPU": 2}, -1))
    groups = [SimpleNamespace(resources=resources, max_count=most) for resources, most in kinds]
    monkeypatch.setattr(state, "get_cluster_config", lambda: SimpleNamespace(node_group_configs=groups))
    assert capacity.growth() == capacity.AutoscalingLimits([({"CPU": 4}, 3), ({"CPU": 2}, math.inf)])


def test_runs_wait_for_the_autoscaler_up_to_its_limits(monkeypatch, soon, grows):
    monkeypatch.setattr(reserving, "GROW", 2.0)
    told = []
    with refused(r"20 x \(4 CPU\).* 2 s.*ray status"):
        placement_groups.reserve(rs.Placement(actors=20, cpus_per_actor=4, wait=1.0), told.append)
    assert "autoscaler" in told[0]
    assert "20 x (4 CPU)" in told[0]
    words = len(told)
    for actors, cpus in ((50, 4), (24, 4), (1, 9)):  # 10 nodes of at most 8 CPUs, and the head
        with refused(r"81 CPUs .*20 GPUs"):
            placement_groups.reserve(rs.Placement(actors=actors, cpus_per_actor=cpus), told.append)
    assert len(told) == words


# ---- a coordinator that does the work itself -----------------------------------------------------------------


def test_a_run_without_client_actors_reserves_its_threads(tmp_path, figures):
    sim = digits(rounds=3)
    before = ray.available_resources()["CPU"]
    assert same(sim.run(None), drive(sim, tmp_path / "run", on_ray=True))
    assert (tmp_path / "run" / "figures" / "learning_curve.png").exists()
    await_free(before)
    with refused(r"5 CPU .* 4 CPU"):
        drive(sim.replaced(placement=rs.Placement(threads=5)), tmp_path / "other", on_ray=True)
    with refused(r"1 GPU .* 4 CPU, 0 GPU"):
        drive(sim.replaced(placement=rs.Placement(device="cuda")), None, on_ray=True)


def test_a_run_without_actors_waits_for_cpus(taken, soon):
    told = []

    def watch(event):
        if event["kind"] == "waiting":
            told.append(event["text"])
            taken()

    sim = digits(rounds=2, placement=rs.Placement(threads=2, wait=120))
    assert drive(sim, None, on_ray=True, watch=watch).status == "finished"
    assert "needs 2 CPU, free: 1 CPUs" in told[0]


def test_a_run_finds_the_placement_group_of_its_job(monkeypatch):
    """A job reserves before it starts the run, whose coordinator asks for the same again."""
    monkeypatch.setenv(reserving.GROUP, "raysim-job")
    everything = rs.Placement(actors=1, cpus_per_actor=4)  # a second reservation would wait
    sim = digits(rounds=2, placement=everything)
    first = placement_groups.reserve(sim.placement, lambda text: None)
    assert [group["name"] for group in reservations()] == ["raysim-job"]
    assert placement_groups.reserve(sim.placement, lambda text: None).group.id == first.group.id
    events = []
    outcome = drive_run(sim, log=EventLog(events.append))
    assert outcome.status == "finished"
    assert "waiting" not in {e["kind"] for e in events}
    assert reservations() == []
    alone = rs.Placement(threads=3)
    groups = [placement_groups.reserve_single_process(alone, None, lambda text: None) for _ in range(2)]
    assert groups[0].id == groups[1].id
    result = drive(digits(rounds=2, placement=alone), None, on_ray=True, watch=events.append)
    assert result.status == "finished"
    assert events[-1]["kind"] == "ended"


def test_which_process_runs_an_experiment(monkeypatch):
    assert not needs_coordinator_actor(rs.Placement(), None)
    assert needs_coordinator_actor(rs.Placement(), True)
    assert needs_coordinator_actor(rs.Placement(actors=2), None)
    assert needs_coordinator_actor(rs.Placement(actors=2), False)
    assert needs_coordinator_actor(rs.Placement(address="auto"), None)
    assert not needs_coordinator_actor(rs.Placement(address="auto"), False)
    monkeypatch.setenv("RAY_JOB_CONFIG_JSON_ENV_VAR", "{}")
    assert needs_coordinator_actor(rs.Placement(), None)


def test_a_folder_in_this_processes_memory_is_refused_on_ray():
    with refused("this process's memory"):
        digits(placement=rs.Placement(actors=2)).run("memory://runs/x")


def test_more_actors_than_this_machine_has_memory_for_are_refused_before_ray_starts(monkeypatch):
    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray, "init", lambda **_: pytest.fail("Ray was started"))
    monkeypatch.delenv(placement_groups.IN_JOB, raising=False)
    with pytest.raises(rs.ConfigError, match=r"Placement.actors .*100,000.* GB "):
        placement_groups.connect(rs.Placement(actors=100_000))


@pytest.mark.parametrize(("variable", "expected"), [(None, "127.0.0.1"), ("1", "10.0.0.5")])
def test_a_ray_that_starts_here_is_on_loopback_unless_the_environment_says_otherwise(
    variable, expected, monkeypatch
):
    """Ray listens on all interfaces unless its node's address is 127.0.0.1."""
    monkeypatch.setattr(
        os, "environ", {ray_constants.ENABLE_RAY_CLUSTERS_ENV_VAR: variable} if variable else {}
    )
    monkeypatch.setattr(ray_constants, "ENABLE_RAY_CLUSTER", True)  # as on Linux
    monkeypatch.setattr(ray._private.worker, "_global_node", None)
    monkeypatch.setattr(services, "node_ip_address_from_perspective", lambda _: "10.0.0.5")
    monkeypatch.setattr(ray, "is_initialized", lambda: False)

    def init(**_):
        raise LookupError(services.get_node_ip_address())

    monkeypatch.setattr(ray, "init", init)
    monkeypatch.setattr(ray, "shutdown", lambda: None)
    with pytest.warns(UserWarning, match="tries again"), pytest.raises(rs.ConfigError, match=expected):
        placement_groups.connect(rs.Placement(actors=1))
    assert services.get_node_ip_address() == "10.0.0.5"  # for a cluster that is joined later
