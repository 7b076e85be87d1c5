"""Sweeps and probes as jobs, from a laptop, on a cluster whose workers come on demand and have their own disks."""

import re
import shutil

import pytest

from raysim._tools.submit import run_states
from tests.cluster import tripwire
from tests.cluster.fake_cloud import FakeCloud, aws_types
from tests.cluster.work import HALF, Work
from tests.support.processes import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network"),
]

OWN = {"optimizer": {"name": "uploaded_wire:Tripwire", "lr": 0.1}, "steps": 1, "batch_size": 8}


@pytest.fixture
def cloud(home, tmp_path, monkeypatch):
    monkeypatch.setenv("RAYSIM_TEST_WIRE", str(home))
    (home / "disk").write_text(str(tmp_path))
    with FakeCloud(home, 24150, aws_types(), "tests.cluster.provider.Steered", dashboard=True) as there:
        for name in ("RAYSIM_ADDRESS", "RAY_AUTH_TOKEN_PATH"):
            monkeypatch.setenv(name, there.env[name])
        yield there


def test_a_sweep_waits_stops_resumes_and_is_fetched_and_so_is_a_probe(
    cloud, home, laptop, tmp_path, monkeypatch
):
    work = Work("grid", tmp_path / "project", data={"name": "Npz", "path": "digits.npz"}, local=OWN)
    shutil.copy(tripwire.__file__, work.project / "uploaded_wire.py")
    monkeypatch.chdir(work.project)
    (home / "sold_out").touch()
    (home / "armed").write_text(str(3 * HALF))  # in the second trial
    submit = ["submit", "work.yaml", "--code", ".", "--storage", f"file://{tmp_path}/bucket"]
    id = laptop(*submit).strip()
    laptop.until(id, run_states.WAITING, seen=lambda run: "did not start" in run.facts.get("text", ""))
    assert re.search("for the autoscaler.*needs 1 CPU.*InsufficientInstanceCapacity", laptop("status", id))
    (home / "sold_out").unlink()

    until((home / "held").exists)
    assert re.search("RUNNING +1/3 runs", laptop("runs"))
    laptop("stop", id)
    until(lambda: "stopping" in laptop("logs", id))
    (home / "held").unlink()
    laptop.until(id, run_states.STOPPED)
    work.folder = laptop("fetch", id).strip()
    assert "no result for 2 of 3 runs" in (work.project / work.folder / "best.yaml").read_text()
    assert laptop(*submit).strip() == id  # the download is no part of --code

    assert "needs that folder again" in laptop("submit", "--resume", id, code=2)
    (home / "armed").write_text(str(4 * HALF))  # which it would reach if the second trial began again
    assert "lr=0.3" not in laptop("submit", "--resume", id, "--code", ".", "--watch")
    assert re.search(
        r"FINISHED.*\ndone +3/3 runs\nresult +Best of 3 configurations \(lr=0.3\)", laptop("status", id)
    )
    (home / "armed").unlink()
    monkeypatch.delenv("RAYSIM_TEST_WIRE")
    laptop("fetch", id)
    work.require_healthy_result()

    probe = Work(
        "regimes", tmp_path / "probe", local=OWN | {"optimizer": {"name": "SGD", "lr": 0.3}}
    )  # whose data only the head has
    id = laptop("submit", probe.file, "--storage", tmp_path / "on_head").strip()
    laptop.until(id, run_states.FINISHED)
    assert "best learning rate" in laptop("logs", id)
    probe.folder = laptop("fetch", id).strip()
    probe.require_healthy_result()


IMPATIENT = """
import json, os, sys
import raysim as rs
from raysim._actors.cluster import reservations
from tests.tuning.parts import LR, tiny
reservations.GROW, said = 6.0, []
on = lambda **place: tiny(placement=rs.Placement(address=sys.argv[1], wait=1, **place))
def submitted():
    os.environ[reservations.GROUP] = "job"
    on().run(None)
sweep = lambda **place: rs.tuning.sweep(on(**place), {LR: [0.1]}, folder=None)
for work in (lambda: sweep(threads=17), sweep, submitted):
    try:
        work()
    except rs.ConfigError as error:
        said.append(str(error))
print("said: " + json.dumps(said))
"""


@pytest.mark.exhaustive  # a sweep always waits for such machines above
def test_work_whose_machines_cannot_start_ends_and_says_why(home):
    (home / "sold_out").touch()
    with FakeCloud(home, 24150, aws_types(), "tests.cluster.provider.Steered") as there:
        too_large, sweep, run = there.run(IMPATIENT, there.address)
    assert re.search("needs 17 CPU.*its types of nodes cannot hold that", too_large)
    for said in (sweep, run):
        assert re.search("did not within 6 s.*cpu-spot did not start.*InsufficientInstanceCapacity", said)


def test_all_files_of_an_experiment_reach_its_trials(home, tmp_path):
    """A table with a column of groups, a test set and a table of devices."""
    project = tmp_path / "project"
    fields = {
        "data": {"name": "Table", "path": str(project / "rows.csv"), "y": "y", "clients": "who"},
        "partition": "ByGroup",
        "evaluation": {"test_sets": [{"name": "later", "path": str(project / "rows.csv")}]},
        "devices": {
            "step_seconds": 1,
            "speed": {"name": "Column", "path": str(project / "d.csv"), "column": "speed"},
        },
        "rule": {"name": "Hierarchical", "groups": "town"},
        "rounds": 4,
    }
    work = Work("grid", project, **fields)
    rows = [f"c{i % 4},t{i % 2},{i % 7},{'ab'[i % 7 > 3]}" for i in range(200)]
    (project / "rows.csv").write_text("\n".join(["who,town,x,y", *rows]))
    (project / "d.csv").write_text("client,speed\n0,1\n1,2\n2,0.5\n3,1\n")
    (home / "disk").write_text(str(project))
    with (
        FakeCloud(home, 24150, aws_types(1), "tests.cluster.provider.Steered") as there,
        work.started(there.env, f"placement.address={there.address}") as command,
    ):
        assert command.wait(500) == 0
    work.require_healthy_result()
