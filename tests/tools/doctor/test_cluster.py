"""What the doctor says of clusters: made-up ones of every kind, and a real one of three nodes."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

from raysim._tools.doctor import cluster
from raysim._tools.doctor.diagnosis import NoAnswer
from tests.support.surveys import H200, HERE, found, node, place

ROOT = Path(__file__).parents[3]


# ---- nodes -----------------------------------------------------------------------------------------------------------


def test_equal_nodes_share_a_line():
    fuller = [H200 | {"free": 90e9}] * 4
    nodes = [node("10.0.0.1", 0, head=True), *(node(f"10.0.0.{i}", 32, 4) for i in range(2, 18))]
    nodes[5]["gpus"] = fuller
    head, workers = cluster.nodes(found(*nodes))
    assert (head.level, head.name) == ("ok", "node 10.0.0.1")
    assert "head, 0 CPUs, 0 GPUs" in head.what
    assert workers.name == "node 10.0.0.2 and 15 more"
    assert "32 CPUs, 4 GPUs (NVIDIA H200 with 150 GB, 90 free, " in workers.what


def test_apples_gpu_is_no_problem():
    (finding,) = cluster.nodes(found(node(gpus=1) | {"gpus": [], "apple": True}))
    assert (finding.level, "Apple's GPU" in finding.what) == ("ok", True)


def test_missing_gpus_and_silent_nodes_are_problems():
    blind, silent = cluster.nodes(found(node(gpus=2) | {"gpus": []}, node(error="no answer (timed out)")))
    assert (blind.level, silent.level) == ("problem", "problem")
    assert "torch finds 0 of 2 GPUs" in blind.what
    assert "CUDA build" in blind.advice
    assert "timed out" in silent.what


def test_a_gpu_whose_free_memory_is_unknown():
    (finding,) = cluster.nodes(found(node(gpus=1) | {"gpus": [H200 | {"free": None}]}))
    assert "free memory unknown" in finding.what


def test_all_nodes_together():
    busy = node("10.0.0.2", 8, 1)
    busy["free"] = {"CPU": 2.0}
    finding = cluster.resources(found(node(head=True), busy), "10.0.0.1:6379")
    assert finding.what.startswith("2 nodes alive, 16 CPUs (10 free), 1 GPU (0 free), object store 40.0 GB")
    assert finding.what.endswith("head 10.0.0.1")


# ---- versions --------------------------------------------------------------------------------------------------------


SAME = ", ".join(f"{name} {HERE[name]}" for name in sorted(HERE))


@pytest.mark.parametrize(
    ("there", "level", "what"),
    [
        ({"torch": "2.13.0+cu130"}, "ok", f"the same on every node as here: {SAME}"),  # its builds may differ
        ({"python": "3.10.4"}, "problem", "python is 3.11.7 here but 3.10.4 on 10.0.0.2"),  # Ray refuses them
        ({"ray": "2.59.0"}, "problem", "ray is 2.60.0 here but 2.59.0 on 10.0.0.2"),
        ({"torch": "2.12.0"}, "warning", "torch is 2.13.0+cpu here but 2.12.0 on 10.0.0.2"),
        ({"raysim code": "bbbbbbbb"}, "warning", "raysim code is aaaaaaaa here but bbbbbbbb on 10.0.0.2"),
        ({"raysim": None, "raysim code": None}, "warning", "raysim is 0.1.0 here but missing on 10.0.0.2"),
    ],
)
def test_versions(there, level, what):
    finding = cluster.versions(found(node(), node("10.0.0.2", versions=HERE | there)))
    assert (finding.level, finding.what) == (level, what)
    assert ("raysim submit" in finding.advice) == (level == "warning")


def test_three_of_many_different_nodes_are_named():
    nodes = [node(f"10.0.0.{i}", versions=HERE | {"ray": "2.59.0"}) for i in range(8)]
    assert "2.59.0 on 10.0.0.0, 10.0.0.1, 10.0.0.2 and 5 more" in cluster.versions(found(*nodes)).what


# ---- token -----------------------------------------------------------------------------------------------------------


def test_a_cluster_without_a_token_is_a_warning(monkeypatch):
    asked = []
    monkeypatch.setattr(cluster, "answer", lambda *given: asked.append(given) or {})
    monkeypatch.setenv("RAY_AUTH_TOKEN", "secret")
    finding = cluster.token("10.0.0.1:6379")
    assert finding.level == "warning"
    (_, _, env) = asked[0]
    assert env["RAY_AUTH_MODE"] == "disabled"
    assert "secret" not in env.values()


NO_TOKEN, WRONG = "failed: AuthenticationError: no token", "failed: AuthenticationError: the token is wrong"
TOKEN_ALONE = lambda address: [cluster.token(address)]


@pytest.mark.parametrize(
    ("examine", "error", "level", "what", "advice"),
    [
        (TOKEN_ALONE, NO_TOKEN, "ok", "found in RAY_AUTH_TOKEN", ""),
        (TOKEN_ALONE, "no answer within 30 s", "warning", "no answer within 30 s", ""),
        (cluster.examine, f"{WRONG}. And so on", "problem", WRONG, "RAY_AUTH_MODE=token"),
        (cluster.examine, "no answer within 600 s", "problem", "no answer within 600 s", "ray status"),
    ],
)
def test_a_cluster_that_cannot_be_joined_is_one_finding(monkeypatch, examine, error, level, what, advice):
    monkeypatch.setattr(cluster, "answer", mock.Mock(side_effect=NoAnswer(error)))
    monkeypatch.setenv("RAY_AUTH_TOKEN", "secret")
    (finding,) = examine("10.0.0.1:6379")
    assert (finding.level, what in finding.what) == (level, True)
    assert advice in finding.advice


# ---- storage ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("at", "level", "what"),
    [
        ({}, "ok", "s3://b"),
        ({"errors": {"10.0.0.2": "no s3fs", "10.0.0.3": "?"}}, "problem", "no s3fs (on 10.0.0.2 and 1 more)"),
        ({"unseen": {"10.0.0.2": ["10.0.0.1"]}}, "problem", "10.0.0.2 does not see the files of 10.0.0.1"),
        ({"left behind": ["10.0.0.1"]}, "warning", "but 10.0.0.1 cannot delete"),
    ],
)
def test_storage(at, level, what):
    at = {"where": "s3://b", "errors": {}, "unseen": {}, "left behind": []} | at
    finding = cluster.check_storage(found(node(), node("10.0.0.2"), storage=at))
    assert (finding.level, what in finding.what) == (level, True), finding


# ---- a real cluster --------------------------------------------------------------------------------------------------

NODES = """
import sys
from ray.cluster_utils import Cluster

def started(start):  # Ray gives a node half a minute, which a busy machine may need more than once
    for _ in range(5):
        try:
            return start()
        except Exception as error:
            print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
    sys.exit("no node starts")

fields = dict(object_store_memory=80_000_000, include_dashboard=False)
head = dict(num_cpus=1, num_gpus=0, node_ip_address="127.0.0.2", **fields)
cluster = started(lambda: Cluster(True, head_node_args=head))
for address in ("127.0.0.3", "127.0.0.4"):
    started(lambda: cluster.add_node(num_cpus=2, num_gpus=2, node_ip_address=address, **fields))
print("address", cluster.address, flush=True)
sys.stdin.read()
cluster.shutdown()
"""


@contextlib.contextmanager
def three_nodes(env, errors):
    """The address of a cluster of a head and two nodes with two GPUs each, which are not there."""
    with errors.open("w") as file:
        process = subprocess.Popen(
            [sys.executable, "-c", NODES],
            env=env | {"CUDA_VISIBLE_DEVICES": "3,5"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=file,
            text=True,
        )
    try:
        address = next((line.split()[1] for line in process.stdout if line.startswith("address")), None)
        assert address, errors.read_text()[-3000:]
        yield address
    finally:
        process.communicate("", timeout=120)


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("own_network")
def test_a_cluster_of_three_nodes(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")]))
    runs = tmp_path / "runs"
    with three_nodes(dict(os.environ), tmp_path / "errors") as address:
        findings = cluster.examine(address, place(4, gpus_per_actor=0.5), str(runs))
        with pytest.raises(NoAnswer, match="AuthenticationError"):
            cluster.answer([*cluster.SURVEY, address], 120, os.environ | {"RAY_AUTH_MODE": "disabled"})
    said = {f.name: (f.level, f.what) for f in findings}
    assert "token" in said, findings
    assert said["token"] == ("ok", f"required, and found in {os.environ['RAY_AUTH_TOKEN_PATH']}")
    level, what = said[f"ray at {address}"]
    assert level == "ok"
    assert "3 nodes alive, 5 CPUs (5 free), 4 GPUs (4 free), object store 0.2 GB" in what
    assert what.endswith("head 127.0.0.2")
    assert said["node 127.0.0.2"][0] == "ok"
    ((level, what),) = (found for name, found in said.items() if name.endswith("and 1 more"))
    assert (level, what.rpartition("; ")[2]) == ("problem", "torch finds 0 of 2 GPUs")  # they are made up
    assert said["autoscaler"][1].startswith("none")
    assert said["versions"][0] == "ok", said["versions"]
    assert said["placement"] == (
        "ok",
        "4 actors of 1 CPU and 0.5 GPU: the cluster has room for 4 (4 free now)",
    )
    assert said["storage"] == ("ok", f"{runs}: shared by all 3 nodes")
    assert list(runs.iterdir()) == []
