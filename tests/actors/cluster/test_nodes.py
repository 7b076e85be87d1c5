"""Runs on a cluster of several nodes: where actors go, and what a coordinator does when its node is lost."""

import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import pytest

import raysim as rs
from raysim._experiment.storage import checkpoint
from tests.actors.cluster import nodes
from tests.support.experiments import digits, same
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

KEPT = rs.Local(optimizer=rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)
DRIVER = """
import json, sys
import raysim as rs
from raysim._coordinator.launch import drive
from raysim._coordinator.worker_group import HostLost
folder, file = sys.argv[1:]
try:
    result = drive(rs.Simulation.from_yaml(open(file).read()), folder)
    print("said: " + json.dumps({"status": result.status}), flush=True)
except HostLost as error:
    print("said: " + json.dumps({"status": type(error).__name__, "text": str(error)}), flush=True)
"""


def said(stream):
    """The next line that is meant for the test."""
    for line in stream:
        if line.startswith("said: "):
            return json.loads(line.removeprefix("said: "))
    raise AssertionError("it ended without a word")


class Nodes:
    """The cluster's process, and what runs on it."""

    def __init__(self, home):
        token = home / "token"
        token.write_text(secrets.token_hex(32))
        token.chmod(0o600)
        root = str(Path(__file__).parents[3])
        self.env = os.environ | {
            "RAY_TMPDIR": str(home),
            "TMPDIR": str(home),  # working folders of runs that are killed
            "RAY_AUTH_TOKEN_PATH": str(token),
            "PYTHONPATH": os.pathsep.join([root, os.environ.get("PYTHONPATH", "")]),
        }
        self.errors = open(home / "errors", "w")  # noqa: SIM115 (as long as the cluster)
        self.process = self.start([str(nodes.__file__)], stdin=subprocess.PIPE)
        try:
            said(self.process.stdout)
        except AssertionError:
            self.end()
            raise

    def start(self, words, **options):
        """A Python process on the cluster."""
        pipes = {"stdout": subprocess.PIPE, "stderr": self.errors, "text": True}
        return subprocess.Popen([sys.executable, *words], env=self.env, **pipes, **options)

    def ask(self, *command):
        """Have the cluster's process do something."""
        self.process.stdin.write(json.dumps(command) + "\n")
        self.process.stdin.flush()
        return said(self.process.stdout)

    def drive(self, *words):
        """A driver process: folder, experiment."""
        return self.start(["-c", DRIVER, *map(str, words)])

    def end(self):
        """End it all."""
        self.process.stdin.close()
        self.process.wait(120)
        self.process.stdout.close()
        self.errors.close()


@pytest.fixture(scope="module")
def cluster():
    home = Path(tempfile.mkdtemp(prefix="rn", dir="/tmp"))
    there = Nodes(home)
    yield there
    there.end()
    shutil.rmtree(home, ignore_errors=True)


def await_checkpoint(cluster, driver, folder, number):
    """Until a run that goes on has saved so many rounds, or more: it keeps its last two checkpoints alone."""
    saved = lambda: [int(f.parent.name) for f in Path(folder).glob("checkpoints/*[0-9]/manifest.json")]
    until(lambda: max(saved(), default=0) >= number or driver.poll() is not None)
    assert driver.poll() is None, (driver.stdout.read(), Path(cluster.errors.name).read_text()[-4000:])


def written(tmp_path, **fields):
    """An experiment whose clients keep rows, and its file."""
    sim = digits(local=KEPT, checkpoint_every=1, **fields)
    file = tmp_path / "experiment.yaml"
    file.write_text(sim.to_yaml())
    return sim, file


def on(actors):
    return rs.Placement(actors=actors, address=f"{nodes.IP}:{nodes.PORT}")


SHARING = """
import json, sys, ray
from raysim._core.placement import Placement
from raysim._actors.cluster import placement_groups
place = Placement(actors=2, address=sys.argv[1])
placement_groups.connect(place)
group = placement_groups.reserve(place, print).group
print("said: " + json.dumps(ray.util.placement_group_table(group)["bundles_to_node_id"]), flush=True)
"""


def test_actors_that_fit_on_one_node_share_it(cluster):
    with cluster.start(["-c", SHARING, on(2).address]) as driver:
        first, second = said(driver.stdout).values()
    assert first == second


def test_a_coordinator_moves_when_its_node_is_lost_and_gives_up_without_any(cluster, tmp_path):
    """It takes both nodes away, so it is the last test."""
    until(lambda: cluster.ask("left")["groups"] == 0)
    sim, file = written(tmp_path, rounds=30_000, placement=replace(on(0), wait=3))
    url = f"file://{tmp_path}/there"
    driver = cluster.drive(url, file)
    for _ in range(2):
        await_checkpoint(cluster, driver, tmp_path / "there", (checkpoint.last_round(url) or 0) + 3)
        assert cluster.ask("left")["actors"] == ["CoordinatorActor"]
        cluster.ask("kill", cluster.ask("where")["node"])
        time.sleep(3)  # a worker outlives its raylet for a moment
    end = said(driver.stdout)
    assert end["status"] == "CoordinatorLost"
    assert "the cluster has lost nodes, and got none within 3 s" in end["text"]
    last = checkpoint.last_round(url)
    assert f"has the checkpoint of round {last}; continue from there: raysim resume {url}" in end["text"]
    assert rs.Result.read(url).status == "failed"
    driver.wait(120)
    driver.stdout.close()
    short = sim.replaced(rounds=last + 3, placement=rs.Placement())
    assert rs.resume(url, short).status == "finished"
    assert same(short.run(None), rs.Result.read(url))
