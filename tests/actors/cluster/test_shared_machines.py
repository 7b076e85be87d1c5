"""raysim on other people's machines: it takes its share of the cores, keeps to itself, and leaves Ray usable."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from ray import tune

import raysim as rs
from raysim._core.machine.usable_cores import cores
from tests.support.experiments import digits
from tests.system.docs import whole_text

ROOT = Path(__file__).parents[3]
slow = pytest.mark.slow


def python(code, *first, **variables):
    """What a new process prints last, as JSON; ``first`` are folders that come first on its path."""
    path = os.pathsep.join([*map(str, first), str(ROOT), os.environ["PYTHONPATH"]])
    env = os.environ | variables | {"PYTHONPATH": path}
    done = subprocess.run([sys.executable, "-c", code], env=env, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stderr[-3000:]
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.parametrize(("granted", "expected"), [("1", 1), ("100000", None), ("", None), ("2(x3)", None)])
def test_a_slurm_job_has_its_own_cores(granted, expected, monkeypatch):
    monkeypatch.delenv("SLURM_CPUS_ON_NODE", raising=False)
    whole = cores()
    monkeypatch.setenv("SLURM_CPUS_ON_NODE", granted)
    assert cores() == (expected or whole) <= os.cpu_count()


RECORDER = """
import os, sys

def refuse_and_record(event, args):
    host = args[0] if event in ("socket.getaddrinfo", "socket.gethostbyname") else None
    if event in ("socket.connect", "socket.sendto") and isinstance(args[1], tuple):
        host = args[1][0]
    if host and str(host) not in ("localhost", "::1", os.uname().nodename) and not str(host).startswith("127."):
        with open(os.environ["RECORD"], "a") as file:
            print(event, host, sys.argv[0], file=file)
        raise ConnectionRefusedError("recorded")

sys.addaudithook(refuse_and_record)
"""
OWN_RAY = """
import json, os, socket, time
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
import ray, raysim as rs
from raysim._tools.doctor import machine
from tests.support.experiments import digits
assert machine.ray_runs().level == "ok"
sim = digits(rounds=1, placement=rs.Placement(actors=1))
sim.run(None)
found = {"has": ray.cluster_resources()["CPU"], "free": ray.available_resources().get("CPU", 0)}
found["task"] = ray.get(ray.remote(num_cpus=1)(lambda: "ran").remote(), timeout=45)
try:
    socket.getaddrinfo("recorded.invalid", 80)
except ConnectionRefusedError:
    print(json.dumps(found))
"""


@slow
@pytest.mark.external
@pytest.mark.usefixtures("own_network")
def test_a_ray_that_raysim_starts(tmp_path):
    """In an empty home. Python refuses each request beyond the machine, and the network has no way out either."""
    (tmp_path / "home").mkdir()
    (tmp_path / "sitecustomize.py").write_text(RECORDER)
    record = tmp_path / "record"
    found = python(OWN_RAY, tmp_path, HOME=str(tmp_path / "home"), RECORD=str(record))
    assert record.read_text() == "socket.getaddrinfo recorded.invalid -c\n"  # which shows that it records
    assert found == {"has": 1, "free": 1, "task": "ran"}
    assert not list((tmp_path / "home").glob("*.yaml"))


UNUSABLE = """
import json, ray, raysim as rs
from tests.support.experiments import digits
ray.init(address="local", num_cpus=2, num_gpus=1, include_dashboard=False, log_to_driver=False)
try:
    digits(placement=rs.Placement(actors=1, gpus_per_actor=1)).run(None)
except rs.ConfigError as error:
    print(json.dumps(str(error)))
"""


@slow
@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without a GPU")
def test_a_gpu_that_ray_reports_and_torch_cannot_use():
    """As on Apple silicon, or with a CPU build beside an NVIDIA card."""
    refusal = python(UNUSABLE)
    assert "torch" in refusal
    assert "gpus_per_actor at 0" in refusal


@slow
@pytest.mark.usefixtures("ray_session")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
class TestInAUsersOwnTrial:
    """The trial has reserved all four CPUs of the cluster."""

    def trial(self, resources, folder, **placement):
        sim = digits(rounds=1, placement=rs.Placement(**placement, wait=2))

        def train(config):
            return sim.replaced(config).run(None).metrics.iloc[-1].to_dict()

        space, options = (
            {"local.optimizer.lr": tune.grid_search([0.3])},
            {"storage_path": str(folder), "verbose": 0},
        )
        trainable = tune.with_resources(train, resources)
        (trial,) = tune.Tuner(trainable, param_space=space, run_config=tune.RunConfig(**options)).fit()
        return trial

    def test_the_example_on_the_page_of_sweeps(self, tmp_path, monkeypatch):
        monkeypatch.chdir(tmp_path)
        blocks = re.findall(r"```python\n(.*?)```", whole_text("sweeps.md"), re.S)
        (example,) = (block for block in blocks if "on_actors = " in block)
        # Each trial and each actor takes seconds to start.
        example = example.replace("[0.03, 0.3]", "[0.3]").replace("actors=2", "actors=1")
        exec(example, scope := {"rs": rs, "base": digits(rounds=1)})
        assert scope["best"] == {"local.optimizer.lr": 0.3}
        assert [trial.error for trial in scope["results"]] == [None]

    def test_a_group_that_is_too_small_is_named(self, tmp_path):
        halves = tune.PlacementGroupFactory([{"CPU": 2}, {"CPU": 2}])
        trial = self.trial(halves, tmp_path, actors=1, cpus_per_actor=3)
        assert "own placement group, 2 x (2 CPU), is too small for the actors: add 3 CPU" in str(trial.error)


def test_windows_is_refused_at_once():
    code = """
import importlib.metadata, json, sys
sys.platform = "win32"
try:
    import raysim
except ImportError as error:
    print(json.dumps(str(error)))
"""
    assert "Linux, macOS or WSL" in python(code)
