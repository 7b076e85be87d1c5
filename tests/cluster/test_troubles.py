"""A job survives the troubles of a cluster, and ends with the result of one healthy machine.

The cluster is Ray's autoscaler with the head and the node types of cluster/aws.yaml. The head has no CPU, and workers
have neither the data nor the folder.
"""

import json
from pathlib import Path

import pandas as pd
import pytest

from tests.cluster.fake_cloud import FakeCloud, lose, raylet_of
from tests.cluster.work import ROUNDS, Work, held
from tests.support.commands import call
from tests.support.processes import alive, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network"),
]

LIMIT = 500  # seconds for a command
RUN = 2 * ROUNDS  # steps of the optimiser in a single run
DRAIN = """
import time, ray
from ray.core.generated.autoscaler_pb2 import DrainNodeReason
ray.init()
client = ray._raylet.GcsClient(ray.get_runtime_context().gcs_address)
for node in ray.nodes():
    if node["Resources"].get("CPU"):
        client.drain_node(node["NodeID"], DrainNodeReason.DRAIN_NODE_REASON_PREEMPTION, "test", 0)
time.sleep(5)  # the job looks once a second
"""


@pytest.fixture(autouse=True)
def wire(home, tmp_path, monkeypatch):
    monkeypatch.setenv("RAYSIM_TEST_WIRE", str(home))
    (home / "disk").write_text(str(tmp_path))


def ended_runs(folder):
    """The metrics of every run that has ended, with their seconds, which a second run would not repeat."""
    runs = {}
    for file in folder.rglob("trials.jsonl"):
        for run in map(json.loads, file.read_text().split("\n")[:-1]):
            key = (
                file.relative_to(folder),
                json.dumps(run["values"] if run["sweep"] else run["record"]),
                run["seed"],
            )
            assert key not in runs
            runs[key] = pd.DataFrame(run["rows"])
    for file in folder.glob("*/run.json"):
        if json.loads(file.read_text())["status"] == "finished":
            metrics = file.with_name("metrics.jsonl")
            runs[file.parent.name] = pd.read_json(metrics, lines=True, precise_float=True)
    return runs


@pytest.mark.usefixtures("blank_figures")
def test_a_tuned_study_leaves_a_node_that_drains_loses_the_next_and_repeats_no_run(home, tmp_path):
    variants = {"FedAvg": {}, "FedProx": {"rule": {"name": "FedProx", "mu": 0.1}}}
    study = {"variants": variants, "seeds": 2, "concurrent": 1, "tune": {"trials": 4, "recheck": 1}}
    work = Work("study", tmp_path / "project", study=study, checkpoint_seconds=1e-3)
    steps, folder = home / "steps", Path(work.folder)
    steps.touch()
    assert call(work.command, str(work.file), "--folder", str(tmp_path / "healthy")) == 0
    healthy, needed = ended_runs(tmp_path / "healthy"), steps.stat().st_size
    steps.write_text("")
    (home / "armed").write_text(str(int(0.4 * needed)))

    with FakeCloud(home) as there, work.started_on(there) as command:
        raylet = raylet_of(held(home, command))
        there.run(DRAIN)
        (home / "armed").write_text(str(int(0.97 * needed)))  # in the runs of the winners
        (home / "held").unlink()
        until(lambda: not alive(raylet))  # without a deadline, it ends only when the job has left it
        raylet = raylet_of(held(home, command))
        assert "left a node that is shutting down" in work.said
        assert "A run lost" not in work.said
        before = ended_runs(folder)
        lose(raylet)
        assert command.wait(LIMIT) == 0
    assert "A run lost" in work.said

    after = ended_runs(folder)
    assert 0 < len(before) < len(after)
    for key, table in before.items():
        pd.testing.assert_frame_equal(after[key], table, check_exact=True)
    assert after.keys() == healthy.keys()
    for key, table in healthy.items():
        got, expected = (each.drop(columns="seconds") for each in (after[key], table))
        pd.testing.assert_frame_equal(got, expected, check_exact=True)
    assert steps.stat().st_size <= needed + 2 * RUN  # each trouble may cost the run in progress
