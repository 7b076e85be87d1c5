"""What state a run is in: the table of raysim/_tools/submit/run_states.py, row by row."""

import pytest

from raysim._tools.submit import run_states
from raysim._tools.submit.dashboard_client import Job
from tests.coordinator.config_errors import refused
from tests.tools.submit.fakes import FakeCluster, line

ENDED = {name: {"event": "ended", "status": name} for name in ("finished", "diverged", "stopped")}
ROUND, FAILED_LINE = {"event": "round"}, {"event": "failed", "text": "client 3 failed"}


@pytest.mark.parametrize(
    ("status", "facts", "fields", "state"),
    [
        ("PENDING", {}, {}, "WAITING"),
        ("RUNNING", {}, {}, "WAITING"),
        ("RUNNING", {"event": "waiting"}, {}, "WAITING"),
        ("RUNNING", {"event": "starting"}, {}, "RUNNING"),
        ("RUNNING", ROUND, {}, "RUNNING"),
        ("RUNNING", {"event": "stopping"}, {}, "RUNNING"),
        ("SUCCEEDED", ENDED["finished"], {"code": 0}, "FINISHED"),
        ("SUCCEEDED", {}, {"code": 0}, "FINISHED"),
        ("STOPPED", ENDED["finished"], {}, "FINISHED"),
        ("STOPPED", ENDED["diverged"], {}, "DIVERGED"),
        ("FAILED", ENDED["diverged"], {"code": 3}, "DIVERGED"),
        ("FAILED", {}, {"code": 3}, "DIVERGED"),
        ("STOPPED", ENDED["stopped"], {}, "STOPPED"),
        ("STOPPED", ROUND, {}, "STOPPED"),
        ("STOPPED", {}, {}, "STOPPED"),
        ("FAILED", ENDED["stopped"], {"code": 130}, "STOPPED"),
        ("FAILED", FAILED_LINE, {"code": 1}, "FAILED"),
        ("FAILED", {}, {"code": 2}, "FAILED"),
        ("FAILED", {}, {"error": "RUNTIME_ENV_SETUP_FAILURE"}, "FAILED"),
        ("FAILED", ROUND, {"code": -9}, "LOST"),
        ("FAILED", ROUND, {"code": 137}, "LOST"),
        ("FAILED", ROUND, {"error": "JOB_SUPERVISOR_ACTOR_DIED"}, "LOST"),
        ("FAILED", {"event": "waiting"}, {"code": -9}, "LOST"),
    ],
)
def test_the_table(status, facts, fields, state):
    assert run_states.derive_run_state(Job("x", status, **fields), facts) == state
    assert (state in run_states.RESUMABLE) == (state in ("STOPPED", "FAILED", "LOST"))


@pytest.mark.parametrize(
    ("status", "state"),
    [("running", "LOST"), ("finished", "FINISHED"), ("diverged", "DIVERGED"), ("stopped", "STOPPED")],
)
def test_states_from_run_json(status, state):
    run = run_states.run_from_status("s3://bucket/x", {"status": status, "round": 3, "rounds": 9})
    assert (run.state, run.rounds, run.folder) == (state, "3/9", "s3://bucket/x")
    assert bool(run.error) == (state == "LOST")


def test_a_run_is_described_by_its_last_log_line():
    cluster = FakeCluster()
    job = cluster.put("x", log=line("waiting") + line("round", round=4, rounds=9, loss=0.5, folder="/abs/x"))
    run = run_states.run_from_job(cluster, job)
    assert (run.state, run.rounds, run.folder) == ("RUNNING", "4/9", "/abs/x")
    assert (run.facts["loss"], run.error) == (0.5, "")
    run = run_states.run_from_job(cluster, cluster.put("y"))
    assert (run.state, run.rounds, run.folder) == ("WAITING", "0/9", "/runs/y")


@pytest.mark.parametrize(
    ("log", "fields", "error"),
    [
        (line("failed", text="a", traceback="Traceback\n  b\n"), {"code": 1}, "a\nTraceback\n  b"),
        (line("round"), {"code": -9, "message": "exit code -9"}, "Its driver was killed by signal 9."),
        ("", {"message": "Job supervisor actor died: node\nmore"}, "Job supervisor actor died: node"),
        ("", {"error": "RUNTIME_ENV_SETUP_FAILURE", "message": "no such package"}, "no such package"),
    ],
)
def test_errors(log, fields, error):
    cluster = FakeCluster()
    assert run_states.run_from_job(cluster, cluster.put("x", "FAILED", log, **fields)).error == error


def test_the_last_line_is_found_behind_rays_messages():
    cluster = FakeCluster()
    log = cluster.log
    cluster.log = lambda job, lines=-1: "".join(log(job).splitlines(keepends=True)[-lines:])
    job = cluster.put("x", log=line("round", round=4, rounds=9) + "raylet died\n" * 60)
    assert (run_states.run_from_job(cluster, job).state, run_states.run_from_job(cluster, job).rounds) == (
        "RUNNING",
        "4/9",
    )


def test_a_run_is_found_in_its_latest_attempt_or_the_one_that_is_named():
    cluster = FakeCluster()
    with refused("has no run x-1"):
        run_states.find(cluster, "x-1")
    cluster.put("x-1.2", "FAILED", line("round", round=40, rounds=90, checkpoint=30, loss=0.5), code=-9)
    assert run_states.find(cluster, "x-1").id == "x-1.2"  # resumed here, from another cluster's storage
    cluster.put("x-1", "FAILED", line("round", round=20, rounds=90, checkpoint=10, loss=1.0), code=-9)
    cluster.put("x-1.3", "FAILED", line("waiting", round=None, rounds=None, text="asking"), code=-9)
    latest = run_states.find(cluster, "x-1")
    assert (latest.id, latest.state, latest.rounds) == ("x-1.3", "LOST", "40/90")
    assert (latest.facts["checkpoint"], latest.facts["loss"], latest.facts["text"]) == (30, 0.5, "asking")
    assert [run_states.find(cluster, id).facts["round"] for id in ("x-1.1", "x-1.2")] == [20, 40]
    cluster.put("theirs", metadata={})
    for missing in ("x-1.4", "theirs"):
        with refused(f"has no run {missing}"):
            run_states.find(cluster, missing)


def test_attempts_of_a_run():
    cluster = FakeCluster()
    for id in ("x-1", "x-1.10", "x-1.2", "x-1-2", "x-1-2.2"):
        cluster.put(id)
    assert [j.id for j in run_states.jobs_of_run(cluster.jobs(), "x-1")] == ["x-1", "x-1.2", "x-1.10"]
    assert [j.id for j in run_states.jobs_of_run(cluster.jobs(), "x-1-2")] == ["x-1-2", "x-1-2.2"]
    assert [j.id for j in run_states.latest_job_per_run(cluster.jobs())] == ["x-1.10", "x-1-2.2"]
    assert run_states.strip_attempt_suffix("x-1.v2") == "x-1.v2"
