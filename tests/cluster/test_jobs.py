"""Every kind of job against every event, on nodes that share no disk, with a head that has no CPU.

Each must end with the bits of the same job in one process, and repeat no run that had ended. Under ASHA, which judges
in the order of arrival, each run must equal its single run. ``pytest --all-cases`` runs the whole table.
"""

import contextlib
import json
import os
import shutil
import sys
from pathlib import Path

import pandas as pd
import pytest

from raysim._coordinator.replay.digests import FIRST_ROUNDS
from raysim._tools.submit import run_states
from tests.cluster import tripwire
from tests.cluster.fake_cloud import FakeCloud, aws_types, lose, raylet_of
from tests.cluster.work import LR, ROUNDS, Work, held
from tests.support.commands import call
from tests.support.processes import alive, kill, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network", "blank_figures"),
]

OPTIMIZER = {"name": "job_wire:Tripwire", "lr": 0.1, "momentum": 0.5}
LOCAL = {"optimizer": OPTIMIZER, "steps": 1, "batch_size": 8, "keep_state": True}
TWO = {"concurrent": 2}
STUDY = TWO | {"variants": {"FedAvg": {}, "FedProx": {"rule": {"name": "FedProx", "mu": 0.1}}}, "seeds": 2}
PROBE = {"values": [4, 16], "over": [LR], "trials": 3, "seeds": 2, "budget": {"rounds": ROUNDS}}
KINDS = {
    "sweep": ("stack_in_tune", {"sweep": TWO | {"over": {LR: [0.3, 0.03, 0.1]}, "seeds": 6}}),
    "asha": ("asha", {}),
    "study": ("study", {"study": STUDY | {"seeds": 3}}),
    "tuned": ("study", {"study": STUDY | {"tune": {"trials": 8, "recheck": 1}}}),
    "regimes": ("regimes", {"regimes": TWO | PROBE}),
}
LIMIT = 600  # seconds for a job
RUN = 2 * ROUNDS  # steps of the optimiser in a single run


def ended_runs(folder):
    """The metrics of every run that has ended, with their seconds, which a second run would not repeat."""
    runs = {}
    for file in folder.rglob("trials.jsonl"):
        for run in map(json.loads, file.read_text().split("\n")[:-1]):
            key = file.relative_to(folder), json.dumps(run["values"]), run["seed"]
            assert key not in runs
            runs[key] = pd.DataFrame(run["rows"])
    for file in folder.glob("*/run.json"):
        if json.loads(file.read_text())["status"] == "finished":
            runs[file.parent.name] = pd.read_json(
                file.with_name("metrics.jsonl"), lines=True, precise_float=True
            )
    for file in folder.glob("tried/*.parquet"):
        runs[file.stem.partition("-")[0]] = pd.read_parquet(file)
    return runs


class Job:
    """A job that has run in this process, and whose training on a cluster is to be held after a share of its steps."""

    def __init__(self, kind, share, home, project, laptop, patch):
        name, block = KINDS[kind]
        self.code = home / "code"
        self.code.mkdir()
        shutil.copy(tripwire.__file__, self.code / "job_wire.py")
        patch.syspath_prepend(self.code)
        patch.setenv("PYTHONPATH", str(self.code), prepend=os.pathsep)
        sys.modules.pop("job_wire", None)
        self.work = Work(name, project, checkpoint_seconds=1e-3, local=LOCAL, **block)
        self.home, self.laptop, self.patch, self.folder = home, laptop, patch, Path(self.work.folder)
        patch.setenv("RAYSIM_TEST_WIRE", str(home))
        (home / "steps").touch()
        self.healthy = None
        if kind != "asha":
            assert call(self.work.command, str(self.work.file), "--folder", str(project / "healthy")) == 0
            self.healthy = ended_runs(project / "healthy")
            laptop.capsys.readouterr()
        self.needed = (home / "steps").stat().st_size
        (home / "steps").write_text("")
        (home / "armed").write_text(str(int(share * self.needed) or RUN + 5))
        (home / "disk").write_text(str(project))

    @contextlib.contextmanager
    def cloud(self, dashboard=False):
        with FakeCloud(
            self.home, 24150, aws_types(), "tests.cluster.provider.Steered", dashboard=dashboard
        ) as there:
            for name in ("RAYSIM_ADDRESS", "RAY_AUTH_TOKEN_PATH"):
                self.patch.setenv(name, there.env[name])
            yield there

    def start(self, there):
        return self.work.started(there.env, f"placement.address={there.address}")

    def submit(self, protocol):
        bucket = self.work.project / "bucket"
        id = self.laptop(
            "submit", self.work.file, "--code", self.code, "--storage", f"{protocol}{bucket}"
        ).strip()
        self.folder = self.work.folder = bucket / id
        self.laptop.until(id, run_states.RUNNING, seen=lambda _: (self.home / "held").exists())
        return id

    def note_ended(self):
        self.before = ended_runs(self.folder)

    def require_undisturbed(self):
        after = ended_runs(self.folder)
        assert self.before
        for key, table in self.before.items():
            pd.testing.assert_frame_equal(after[key], table, check_exact=True)
        if self.healthy is None:
            self.work.require_healthy_result()
            return
        assert after.keys() == self.healthy.keys()
        for key, table in self.healthy.items():
            a, b = (each.drop(columns="seconds") for each in (after[key], table))
            pd.testing.assert_frame_equal(a, b, check_exact=True)
        # The two runs in progress may lose their rounds, and a resumed job repeats the first rounds of stored runs.
        repeated = len(self.before) * FIRST_ROUNDS * RUN // ROUNDS
        assert (self.home / "steps").stat().st_size <= self.needed + 2 * RUN + repeated


def worker_lost(job):
    with job.cloud() as there, job.start(there) as command:
        lose(raylet_of(held(job.home, command)))
        job.note_ended()
        assert command.wait(LIMIT) == 0
    assert "The job uses at most" in job.work.said


DRAIN = """
import time, ray
from ray.core.generated.autoscaler_pb2 import DrainNodeReason
ray.init()
client = ray._raylet.GcsClient(ray.get_runtime_context().gcs_address)
for node in ray.nodes():
    if node["Resources"].get("CPU"):
        client.drain_node(node["NodeID"], DrainNodeReason.DRAIN_NODE_REASON_PREEMPTION, "test", 0)
time.sleep(10)  # the job looks once a second
print("said: true")
"""


def node_drained(job):
    """Without a deadline, a draining node ends only when the job has left it."""
    with job.cloud() as there, job.start(there) as command:
        raylet = raylet_of(held(job.home, command))
        there.run(DRAIN)
        job.note_ended()
        (job.home / "held").unlink()
        until(lambda: not alive(raylet))
        assert command.poll() is None
        assert command.wait(LIMIT) == 0
    assert "left a node that is shutting down" in job.work.said
    assert "A run lost" not in job.work.said


def driver_killed(job):
    job.work.folder = f"file://{job.folder}"
    with job.cloud() as there:
        with job.start(there) as command:
            held(job.home, command)
            until(lambda: ended_runs(job.folder))
            kill(command.pid)
        job.note_ended()
        with job.start(there) as command:
            assert command.wait(LIMIT) == 0


def stopped(job):
    with job.cloud(dashboard=True):
        id = job.submit("")
        job.laptop("stop", id)
        until(lambda: "stopping" in job.laptop("logs", id))
        (job.home / "held").unlink()
        job.laptop.until(id, run_states.STOPPED)
        job.note_ended()
        job.laptop("submit", "--resume", id, "--code", job.code)
        job.laptop.until(f"{id}.2", run_states.FINISHED)


def other_cluster(job):
    with job.cloud(dashboard=True):
        job.submit("file://")
    job.note_ended()
    with job.cloud(dashboard=True):
        id = job.laptop("submit", "--resume", f"file://{job.folder}", "--code", job.code).strip()
        job.laptop.until(id, run_states.FINISHED)


CELLS = [
    (kind, event, 0.45) for event in (worker_lost, driver_killed, stopped, other_cluster) for kind in KINDS
]
CELLS += [(kind, worker_lost, 0.97) for kind in ("tuned", "regimes")]  # in the runs of the winners
CELLS += [(kind, node_drained, 0.4) for kind in ("study", "tuned")]
ALWAYS = [("tuned", worker_lost, 0.97), ("regimes", stopped, 0.45)]


@pytest.mark.parametrize(
    ("kind", "event", "share"),
    [pytest.param(*cell, marks=() if cell in ALWAYS else pytest.mark.exhaustive) for cell in CELLS],
)
def test_a_job_ends_as_if_undisturbed(kind, event, share, home, tmp_path, laptop, monkeypatch):
    job = Job(kind, share, home, tmp_path / "project", laptop, monkeypatch)
    event(job)
    job.require_undisturbed()
