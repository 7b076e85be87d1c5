"""All runs of a cluster at a glance, again and again."""

import threading

import pytest

from raysim._tools.submit import cluster_overview
from raysim._tools.submit.cluster_overview import ClusterOverview
from tests.tools.submit.fakes import FakeCluster, line


class Asked(FakeCluster):
    """Counts the logs that it is asked for, and answers once it may."""

    def __init__(self):
        super().__init__()
        self.asked, self.may = [], threading.Event()
        self.may.set()

    def log(self, job, lines=-1):
        self.may.wait()
        self.asked.append(job.id)
        return super().log(job)


@pytest.fixture
def cluster():
    return Asked()


def states(found):
    return {job["id"]: job["state"] for job in found["jobs"]}


def test_runs_as_json_values(cluster):
    cluster.put("x-1", "FAILED", start=10.0, end=20.0, code=-9)
    cluster.put(
        "x-1.2", log=line("round", round=4, rounds=9, loss=0.5, accuracy=None, folder="/abs/x"), start=30.0
    )
    cluster.put("y-1", "FAILED", line("failed", text="no room"), start=31.0, end=32.0, code=1)
    cluster.put("z-1", log=line("waiting", text="waiting for its turn after 1 run"), start=33.0)
    found = ClusterOverview(cluster).look()
    waits, failed, runs = found["jobs"]
    assert runs == {
        "id": "x-1.2", "state": "RUNNING", "round": 4, "rounds": 9, "loss": 0.5, "accuracy": None, "since": 30.0,
        "folder": "/abs/x", "waits": "", "error": "", "resume": "",
    }  # fmt: skip
    assert (failed["state"], failed["error"], failed["since"]) == ("FAILED", "no room", 32.0)
    assert failed["resume"] == "raysim submit --resume y-1"
    assert (waits["state"], waits["waits"], waits["rounds"]) == ("WAITING", "for its turn after 1 run", 9)
    assert (found["address"], found["waiting"], found["nodes"]) == (cluster.address, 1, [])


def test_logs_of_ended_runs_are_read_once(cluster):
    cluster.put("old", "SUCCEEDED", line("ended", status="finished"))
    cluster.put("new", log=line("round", round=1))
    seen = ClusterOverview(cluster)
    seen.look()
    seen.look()
    assert sorted(cluster.asked) == ["new", "new", "old"]
    cluster.set("new", status="FAILED", code=3)
    cluster.logged["new"] = line("ended", status="diverged")
    assert states(seen.look()) == {"new": "DIVERGED", "old": "FINISHED"}
    seen.look()
    assert len(cluster.asked) == 4


def test_slow_logs_do_not_delay_the_overview(cluster, monkeypatch):
    monkeypatch.setattr(cluster_overview, "PATIENCE", 0.2)
    cluster.put("x", log=line("round", round=3))
    seen = ClusterOverview(cluster)
    cluster.may.clear()
    assert states(seen.look()) == {"x": ""}
    cluster.may.set()
    monkeypatch.undo()
    assert states(seen.look()) == {"x": "RUNNING"}
    monkeypatch.setattr(cluster_overview, "PATIENCE", 0.2)
    cluster.may.clear()
    (job,) = seen.look()["jobs"]
    assert (job["state"], job["round"]) == ("RUNNING", 3)
    cluster.may.set()


def test_a_run_keeps_its_state_while_its_log_is_unavailable(cluster):
    cluster.put("x", log=line("round", round=3))
    seen = ClusterOverview(cluster)
    seen.look()
    cluster.logged["x"] = ""
    (job,) = seen.look()["jobs"]
    assert (job["state"], job["round"]) == ("RUNNING", 3)
    cluster.set("x", status="FAILED", code=1)
    assert states(seen.look()) == {"x": "FAILED"}
    cluster.logged["x"] = line("failed", text="why")
    assert seen.look()["jobs"][0]["error"] == "why"


def test_the_newest_of_many_runs_are_shown_and_all_waiting_ones_counted(cluster):
    for i in range(300):
        cluster.put(f"x-{i}", log=line("waiting", text="its turn"), start=float(i + 1))
    for i in range(100):
        cluster.put(f"old-{i}", "SUCCEEDED", start=0.5)
    seen = ClusterOverview(cluster)
    found = seen.look()
    assert [job["id"] for job in found["jobs"]] == [f"x-{i}" for i in range(299, 99, -1)]
    assert found["waiting"] == 300
    cluster.asked.clear()
    seen.look()
    first = set(cluster.asked)
    assert len(cluster.asked) == cluster_overview.AGAIN
    seen.look()
    assert len(set(cluster.asked) - first) == cluster_overview.AGAIN  # others than before


def test_a_log_may_hold_anything(cluster):
    cluster.put("x", log=line("round", round="4", rounds=[1], loss=float("nan"), accuracy={}, folder=None))
    (job,) = ClusterOverview(cluster).look()["jobs"]
    assert [job[name] for name in ("round", "rounds", "loss", "accuracy")] == [4, None, None, None]
