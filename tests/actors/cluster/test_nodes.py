"""Runs on a cluster of several nodes: no shared mount, drivers that are killed, nodes that are lost."""

import json
import os
import secrets
import shutil
import signal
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
from raysim._coordinator.launch import drive, resume
from raysim._coordinator.worker_group import HostLost
what, folder, *file = sys.argv[1:]
try:
    sim = rs.Simulation.from_yaml(open(file[0]).read()) if file else None
    result = drive(sim, folder) if what == "run" else resume(folder, sim)
    print("said: " + json.dumps({"status": result.status}), flush=True)
except HostLost as error:
    print("said: " + json.dumps({"status": type(error).__name__, "text": str(error)}), flush=True)
"""

COUNTING = """
import json, sys, ray
import raysim as rs
from raysim._actors import transport
from raysim._actors.cluster import placement_groups
from raysim._coordinator.run_driver import drive_run
put, received, down, up = ray.put, transport.unpack_replies, [], []
def counted(answers, blocks):
    up.append(sum(array.nbytes for partial, _ in answers for sums in partial.nodes.values() for array in sums))
    return received(answers, blocks)
ray.put = lambda value: (down.append(getattr(value, "nbytes", 0)), put(value))[1]
transport.unpack_replies = counted
sim = rs.Simulation.from_yaml(open(sys.argv[1]).read())
placement_groups.connect(sim.placement)
x_P = drive_run(sim).server.x_P
alone = drive_run(sim.replaced(placement=rs.Placement())).server.x_P
facts = {"same": x_P.equal(alone), "models": down.count(x_P.nbytes), "sums": [b / x_P.nbytes for b in up]}
print("said: " + json.dumps(facts), flush=True)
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
        """A driver process: run or resume, folder, experiment."""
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


@pytest.mark.sample(1)
@pytest.mark.parametrize("clients", [8, 12])
def test_a_model_is_stored_once_a_round_and_the_head_gets_one_sum(cluster, tmp_path, clients):
    """Four actors on two nodes. Of twelve blocks, a node has 0-3 and 4-5, and the other 6-7 and 8-11."""
    fields = {"partition": rs.partitions.IID(clients=clients), "model": rs.models.MLP(hidden=(4000,))}
    fields |= {"cohort": None, "execution": rs.Execution("inplace", block=1), "evaluate_every": 1}
    _, file = written(tmp_path, rounds=3, placement=on(4), **fields)
    with cluster.start(["-c", COUNTING, str(file)]) as driver:
        assert said(driver.stdout) == {"same": True, "models": 1 + 3, "sums": [1] * 3}


LOSING = """
import json, sys, ray
import raysim as rs
from raysim._actors.node_transfers import BetweenNodes
from raysim._actors.cluster import placement_groups
from raysim._coordinator.run_driver import drive_run
add, sums = BetweenNodes.add, []
def add_and_lose(self, outlines, blocks):
    sums.append(len(outlines))
    if len(sums) == 2:
        ray.kill(self.relay(list(outlines)[-1]))
    return add(self, outlines, blocks)
BetweenNodes.add = add_and_lose
sim = rs.Simulation.from_yaml(open(sys.argv[1]).read())
placement_groups.connect(sim.placement)
x_P = drive_run(sim).server.x_P
alone = drive_run(sim.replaced(placement=rs.Placement())).server.x_P
facts = {"same": x_P.equal(alone), "nodes": min(sums), "repeated": len(sums) > sim.rounds}
print("said: " + json.dumps(facts), flush=True)
"""


def test_an_actor_that_dies_while_its_node_holds_a_sum_changes_nothing(cluster, tmp_path):
    until(lambda: cluster.ask("left")["groups"] == 0)
    fields = {"rule": rs.rules.Averaging(), "model": rs.models.MLP(hidden=(4000,)), "cohort": None}
    _, file = written(tmp_path, rounds=3, placement=replace(on(2), cpus_per_actor=2), **fields)
    with cluster.start(["-c", LOSING, str(file)]) as driver:
        assert said(driver.stdout) == {"same": True, "nodes": 2, "repeated": True}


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
    until(lambda: cluster.ask("left")["groups"] == 0)
    with cluster.start(["-c", SHARING, on(2).address]) as driver:
        first, second = said(driver.stdout).values()
    assert first == second


@pytest.mark.exhaustive  # a killed job always resumes in tests/tools/submit/test_cluster.py
def test_a_killed_driver_leaves_no_actors_and_its_run_is_resumed(cluster, tmp_path):
    """Three actors on two nodes, neither the coordinator's: their rows reach the checkpoints and come back."""
    sim, file = written(tmp_path, rounds=2000, placement=on(3))
    folder = tmp_path / "run"
    driver = cluster.drive("run", folder, file)
    await_checkpoint(cluster, driver, folder, 3)
    driver.send_signal(signal.SIGKILL)
    assert driver.wait() == -signal.SIGKILL
    driver.stdout.close()
    until(lambda: cluster.ask("left") == {"actors": [], "groups": 0})
    assert json.loads((folder / "run.json").read_text())["status"] == "running"
    assert len(list(next(folder.glob("checkpoints/*[0-9]")).glob("rows-*"))) == 3  # blocks, one to each actor
    short = sim.replaced(
        rounds=json.loads((folder / "metrics.jsonl").read_text().splitlines()[-1])["round"] + 3
    )
    file.write_text(short.to_yaml())
    driver = cluster.drive("resume", folder, file)
    assert said(driver.stdout) == {"status": "finished"}
    assert driver.wait(60) == 0
    driver.stdout.close()
    assert same(short.replaced(placement=rs.Placement()).run(None), rs.Result.read(folder))


@pytest.mark.exhaustive  # tests/cluster/test_troubles.py always loses nodes
def test_a_coordinator_moves_when_its_node_is_lost_and_gives_up_without_any(cluster, tmp_path):
    sim, file = written(tmp_path, rounds=30_000, placement=replace(on(0), wait=3))
    url = f"file://{tmp_path}/there"
    driver = cluster.drive("run", url, file)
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
    assert rs.resume(url, short).status == "finished"  # here: the test above resumes on the cluster
    assert same(short.run(None), rs.Result.read(url))
