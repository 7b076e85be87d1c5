"""Submitting, resuming and stopping runs."""

import json

import pytest

import raysim as rs
from raysim._coordinator.listeners import log_lines
from raysim._experiment.experiment_file import read_file
from raysim._report.events import Ended
from raysim._tools.submit import submitting
from tests.coordinator.config_errors import refused
from tests.experiment.config.own import as_new_process, project
from tests.support.experiments import arrays, digits
from tests.tools.submit.fakes import FakeCluster, line


@pytest.fixture
def cluster():
    return FakeCluster()


@pytest.fixture
def sim():
    return digits(name="digits")


def test_what_is_submitted_with_a_run(cluster, sim):
    done = submitting.submit(cluster, sim, "s3://bucket/runs/")
    assert done.id.startswith("digits-")
    assert (done.folder, done.already) == (f"s3://bucket/runs/{done.id}", "")
    sent = cluster.sent[done.id]
    assert rs.Simulation.from_yaml(sent["files"]["experiment.yaml"].decode()) == sim
    request = {"id": done.id, "folder": done.folder, "resume": False, "overrides": [], "rounds": 4}
    assert sent["request"] == request
    assert cluster.known[done.id].metadata["raysim"] == rs.__version__
    assert submitting.submit(FakeCluster(), sim).folder == f"~/raysim-runs/{done.id}"


def test_a_second_submission_reports_the_existing_run(cluster, sim):
    first = submitting.submit(cluster, sim)
    cluster.set(first.id, status="RUNNING", start=1e9)
    cluster.logged[first.id] = line("round")
    second = submitting.submit(cluster, sim)
    assert second.id == first.id
    assert len(cluster.sent) == 1
    assert "RUNNING since 2001-09-09" in second.already
    assert f"raysim status {first.id}" in second.already
    assert "--again" in second.already
    assert "--resume" not in second.already
    cluster.set(first.id, status="FAILED", code=-9)
    third = submitting.submit(cluster, sim)
    assert "LOST since" in third.already
    assert f"raysim submit --resume {first.id}." in third.already
    other = submitting.submit(cluster, sim.replaced(seed=1))
    assert (other.already, len(cluster.sent)) == ("", 2)


def test_simultaneous_submissions_start_one_run(cluster, sim):
    id = submitting.submit(FakeCluster(), sim).id
    cluster.before_submit = lambda: cluster.known or cluster.put(id, "PENDING")
    done = submitting.submit(cluster, sim)
    assert "WAITING" in done.already
    cluster.put("a-1", "STOPPED")
    cluster.before_submit = lambda: cluster.put("a-1.2", "RUNNING")
    done = submitting.resume(cluster, "a-1", [])
    assert (done.id, "WAITING" in done.already) == ("a-1.2", True)
    assert cluster.sent == {}


def test_again_starts_another_run_in_another_folder(cluster, sim):
    ids = [submitting.submit(cluster, sim, "/runs", again=again) for again in (False, True, True)]
    base = ids[0].id
    assert [d.id for d in ids] == [base, f"{base}-2", f"{base}-3"]
    assert [d.folder for d in ids] == [f"/runs/{base}", f"/runs/{base}-2", f"/runs/{base}-3"]


def test_experiments_that_cannot_be_submitted(cluster, sim):
    here = sim.replaced(data=arrays(), partition=rs.partitions.IID(clients=5), cohort=2)
    with refused(r"submitted: data.*Python"):
        submitting.submit(cluster, here)
    with refused(r"--storage runs .*relative"):
        submitting.submit(cluster, sim, "runs")
    submitting.submit(cluster, sim)
    for job in list(cluster.known):
        cluster.set(job, metadata={})
    with refused("another program"):
        submitting.submit(cluster, sim)
    assert len(cluster.sent) == 1


def test_resuming_is_a_new_job_in_the_same_folder(cluster, sim):
    first = submitting.submit(cluster, sim, "/runs")
    cluster.set(first.id, status="FAILED", code=137)
    second = submitting.resume(cluster, first.id, ["placement.actors=2"])
    assert (second.id, second.folder) == (f"{first.id}.2", first.folder)
    sent = cluster.sent[second.id]
    assert sent["request"] == {
        "id": second.id, "folder": first.folder, "resume": True, "overrides": ["placement.actors=2"]
    }  # fmt: skip
    assert sent["files"]["experiment.yaml"] == cluster.sent[first.id]["files"]["experiment.yaml"]
    with refused(rf"{first.id}.2 .*WAITING"):
        submitting.resume(cluster, first.id, [])
    cluster.set(second.id, status="STOPPED")
    assert submitting.resume(cluster, second.id, []).id == f"{first.id}.3"


def test_runs_that_cannot_be_resumed(cluster, sim):
    with refused(r"http://fake:8265 .*gone-1.*--resume URL"):
        submitting.resume(cluster, "gone-1", [])
    cluster.put("a-1", "SUCCEEDED")
    with refused(r"a-1 .*finished.*rounds=N"):
        submitting.resume(cluster, "a-1", [])
    assert submitting.resume(cluster, "a-1", ["rounds=20"]).id == "a-1.2"
    ended = Ended("finished", 3, "uplink reached 1 MB after round 3")
    cluster.put("c-1", "SUCCEEDED", log_lines.line("c-1", ended) + "\n")
    with refused(r"c-1 .*uplink .*1 MB .*round 3.*--resume c-1 stop=\[\]"):
        submitting.resume(cluster, "c-1", [])
    cluster.put("b-1", "FAILED", code=3)
    with refused("b-1 diverged"):
        submitting.resume(cluster, "b-1", [])


def test_a_run_is_resumed_on_another_cluster_from_storage(cluster):
    done = submitting.resume(cluster, "s3://bucket/runs/digits-1a2b3c4d/", [])
    assert (done.id, done.folder) == ("digits-1a2b3c4d.2", "s3://bucket/runs/digits-1a2b3c4d")
    assert "experiment.yaml" not in cluster.sent[done.id]["files"]
    with refused(r"digits-1a2b3c4d.2 has been WAITING"):
        submitting.resume(cluster, "s3://bucket/runs/digits-1a2b3c4d", [])
    cluster.set(done.id, status="FAILED")
    assert submitting.resume(cluster, "/runs/digits-1a2b3c4d", []).id == "digits-1a2b3c4d.3"


def test_folders_with_equal_names_are_different_runs(cluster):
    first = submitting.resume(cluster, "s3://bucket/a/run", [])
    second = submitting.resume(cluster, "s3://bucket/b/run", [])
    assert first.id == "run.2"
    assert second.id.startswith("run-")
    assert second.folder == "s3://bucket/b/run"
    for which in ("s3://bucket/b//run/", second.id):
        with refused(f"{second.id} has been WAITING"):
            submitting.resume(cluster, which, [])
    cluster.put("local-1", metadata={"raysim": "1", "folder": "/data/local"})
    with refused("local-1 has been WAITING"):
        submitting.resume(cluster, "file:///data/local", [])


def test_mistakes_in_resuming_are_reported_before_the_run_queues(cluster, sim, tmp_path):
    first = submitting.submit(cluster, sim, code=tmp_path)
    cluster.set(first.id, status="STOPPED")
    with refused(f"--resume {first.id} --code FOLDER"):
        submitting.resume(cluster, first.id, [])
    with refused("momentun"):
        submitting.resume(cluster, first.id, ["local.optimizer.momentun=0.5"], tmp_path)
    second = submitting.resume(cluster, first.id, [], tmp_path)
    cluster.set(second.id, status="STOPPED")
    with refused("--code FOLDER"):
        submitting.resume(cluster, first.id, [])


def test_very_long_experiments_are_not_stored_with_the_job(cluster, sim, monkeypatch):
    assert cluster.known[submitting.submit(cluster, sim).id].metadata["experiment"] == sim.to_yaml()
    text = "- 1\n" * 24_000  # fewer characters than are kept, and more once they are written as JSON
    assert len(text) < submitting.LARGEST_KEPT < len(json.dumps(text))
    monkeypatch.setattr(rs.Simulation, "to_yaml", lambda self: text)
    assert cluster.known[submitting.submit(cluster, sim).id].metadata["experiment"] == ""


def test_modules_of_the_user_are_uploaded(cluster, tmp_path):
    with as_new_process(tmp_path):
        file = project(tmp_path / "project", "sent")
        simulation = read_file(file, here=False)
        with refused(f"sent_net.nets:Net.*--code {file.parent}"):
            submitting.submit(cluster, simulation)
        done = submitting.submit(cluster, simulation, code=file.parent)
        files = cluster.sent[done.id]["files"]
        assert {"sent.py", "sent_net/nets.py"} <= set(files)
        assert str(tmp_path) not in files["experiment.yaml"].decode()


def test_a_run_is_stopped_in_its_latest_attempt(cluster):
    cluster.put("x-1", "STOPPED")
    cluster.put("x-1.2", log=line("round", round=3))
    cluster.put("y-1", "PENDING")
    assert "checkpoint" in submitting.stop(cluster, "x-1")
    assert "raysim submit --resume y-1" in submitting.stop(cluster, "y-1")
    assert cluster.stopped == ["x-1.2", "y-1"]
    cluster.put("z-1", "SUCCEEDED")
    with refused("FINISHED"):
        submitting.stop(cluster, "z-1")
    with refused("has no run a-1"):
        submitting.stop(cluster, "a-1")
    assert cluster.stopped == ["x-1.2", "y-1"]
