"""A Ray that fails to start is ended, tried again, and at last explained. Only its programs are replaced."""

import gc
import os
import shutil
import sys
from pathlib import Path

import psutil
import pytest
import ray
from ray._private import services

from raysim._actors.cluster import ray_internals, start_local_ray
from raysim._core.plugin import ConfigError
from tests.support.processes import alive
from tests.support.shared_ray import start_shared_ray

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore:subprocess .* is still running"),  # Ray drops its handles to them
]

RAYLET = """#!{python}
import os, pathlib, sys, time
import psutil

command = [{raylet!r}, *sys.argv[1:]]
record = pathlib.Path(__file__).with_name("pids")
if record.exists():
    os.execv(command[0], command)
raylet = psutil.Popen(command)
while sum(child.name() != "raylet" for child in raylet.children()) < 2:
    time.sleep(0.01)
for agent in raylet.children():
    agent.suspend()
record.write_text(" ".join(str(each.pid) for each in psutil.Process().parent().children(recursive=True)))
raylet.wait()
"""
"""The first time, the agents of the real raylet get no CPU, so it gives up on them."""


@pytest.fixture(scope="module", autouse=True)
def restore_shared_ray():
    """Later tests would otherwise get a Ray that starts by itself, with this machine's number of CPUs."""
    was_running = ray.is_initialized()
    yield
    if was_running:
        start_shared_ray()


@pytest.fixture(autouse=True)
def without_ray(monkeypatch):
    for name in start_local_ray.PATIENT:  # so that they are removed again
        monkeypatch.setenv(name, "")
        monkeypatch.delenv(name)
    ray.shutdown()
    yield
    ray.shutdown()
    gc.collect()


def test_the_second_attempt_succeeds_and_nothing_is_left_of_the_first(tmp_path, monkeypatch):
    program = tmp_path / "raylet"
    program.write_text(RAYLET.format(python=sys.executable, raylet=services.RAYLET_EXECUTABLE))
    program.chmod(0o755)
    monkeypatch.setattr(services, "RAYLET_EXECUTABLE", str(program))
    others = {child.pid for child in psutil.Process().children(recursive=True)}
    with pytest.warns(UserWarning, match="Ray did not start, so raysim tries again"):
        start_local_ray.start()
    first = set(map(int, (tmp_path / "pids").read_text().split())) - others
    assert len(first) >= 5
    assert not list(filter(alive, first))
    assert start_local_ray.PATIENT.items() <= os.environ.items()
    assert start_local_ray.is_ray_started_by_raysim()
    assert ray.get(ray.remote(lambda: os.getpid()).remote()) != os.getpid()


def test_the_last_failure_is_explained(monkeypatch):
    monkeypatch.setattr(services, "GCS_SERVER_EXECUTABLE", shutil.which("false"))
    monkeypatch.setenv("RAY_gcs_server_port_wait_time_s", "1")
    with (
        pytest.warns(UserWarning, match="tries again"),
        pytest.raises(ConfigError, match=r"did not start in 3 attempts.*its load is.*RAY_TMPDIR") as caught,
    ):
        start_local_ray.start()
    logs = str(caught.value).partition("logs are in ")[2].split()[0].rstrip(".")
    assert Path(logs).is_dir()
    assert not ray.is_initialized()


def test_ray_starts_without_the_private_names_that_only_save_time(monkeypatch):
    for name in ("start_log_monitor", "dashboard_error", "start_raylet"):
        monkeypatch.setitem(ray_internals.NAMES.paths, name, "ray:gone")
    start_local_ray.start()
    assert ray.get(ray.remote(lambda: os.getpid()).remote()) != os.getpid()


@pytest.mark.parametrize("name", ["ENABLE_CLUSTER", "start_api_server"])
def test_ray_does_not_start_without_the_private_names_that_keep_it_on_this_machine(name, monkeypatch):
    monkeypatch.setitem(ray_internals.NAMES.paths, name, "ray:gone")
    monkeypatch.setattr(ray, "init", lambda **_: pytest.fail("Ray was started"))
    with pytest.raises(ImportError, match=r"raysim needs ray\.gone"):
        start_local_ray.start()
