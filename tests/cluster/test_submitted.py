"""A sweep as a job, from a laptop, on a cluster whose workers come on demand and have their own disks."""

import re
import shutil

import pytest

from raysim._tools.submit import run_states
from tests.cluster import tripwire
from tests.cluster.fake_cloud import FakeCloud
from tests.cluster.work import HALF, Work
from tests.support.processes import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network"),
]

OWN = {"optimizer": {"name": "uploaded_wire:Tripwire", "lr": 0.1}, "steps": 1, "batch_size": 8}


@pytest.fixture
def cloud(home, tmp_path, monkeypatch):
    monkeypatch.setenv("RAYSIM_TEST_WIRE", str(home))
    (home / "disk").write_text(str(tmp_path))
    with FakeCloud(home, dashboard=True) as there:
        for name in ("RAYSIM_ADDRESS", "RAY_AUTH_TOKEN_PATH"):
            monkeypatch.setenv(name, there.env[name])
        yield there


def test_a_sweep_waits_stops_resumes_and_is_fetched(cloud, home, laptop, tmp_path, monkeypatch):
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
