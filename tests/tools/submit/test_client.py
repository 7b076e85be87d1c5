"""A cluster behind its dashboard: what Ray's client answers, in plain terms, and connections that break."""

import asyncio
import io
import json
import os
import signal
from types import SimpleNamespace

import pytest
import requests

from raysim._tools.submit import dashboard_client, dashboard_connection
from raysim._tools.submit.dashboard_client import Cluster, Job, parse_dashboard_nodes
from tests.coordinator.config_errors import refused


def answered(status, content=b""):
    """The dashboard's answer to a request."""
    answer = requests.Response()
    answer.status_code, answer.raw, answer.encoding = status, io.BytesIO(content), "utf-8"
    return answer


class FakeRay:
    """Ray's client with prepared answers."""

    def __init__(self):
        self.answers, self.known, self.asked, self.tails = {}, [], [], []

    def _do_request(self, method, path, **options):
        self.asked.append((path, options.get("params")))
        answer = self.answers[path]
        if isinstance(answer, Exception):
            raise answer
        return answer

    def list_jobs(self):
        return self.known

    def get_job_info(self, id):
        return next(details for details in self.known if details.submission_id == id)

    def submit_job(self, **_):
        raise RuntimeError("Request failed with status code 500: Job already exists")

    async def tail_job_logs(self, _):
        for text in self.tails.pop(0):
            if isinstance(text, Exception):
                raise text
            if text is signal.SIGINT:
                asyncio.get_running_loop().call_soon(signal.raise_signal, text)
                await asyncio.sleep(600)
            yield text


def details(id, status="RUNNING", **fields):
    fields = {
        "message": None, "error_type": None, "driver_exit_code": None, "start_time": 1_500, "end_time": None,
        "metadata": {"raysim": "1"}, "driver_node_id": "n",
    } | fields  # fmt: skip
    return SimpleNamespace(submission_id=id, status=SimpleNamespace(value=status), **fields)


@pytest.fixture
def cluster():
    found = Cluster.__new__(Cluster)
    found.address, found._ray = "http://here:1", FakeRay()
    return found


def test_only_jobs_of_raysim_are_listed_in_order(cluster):
    cluster._ray.known = [
        details("late", start_time=9_000),
        details("early", "FAILED", driver_exit_code=-9, end_time=2_500, message="killed"),
        details("theirs", metadata={}),
        details(None),
    ]
    early, late = cluster.jobs()
    assert early == Job("early", "FAILED", "killed", None, -9, 1.5, 2.5, {"raysim": "1"}, "n")
    assert (late.id, late.over, early.over) == ("late", False, True)


def test_an_existing_id_is_no_error_but_a_rejection_is(cluster):
    cluster._ray.known = [details("x")]
    cluster._ray.answers |= {"/api/jobs/x": answered(200), "/api/jobs/y": answered(404)}
    assert cluster.submit("x", "true", {}, {}) is False
    with refused(r"http://here:1 .*job.*500"):
        cluster.submit("y", "true", {}, {})


def test_unknown_and_unusual_ids_of_jobs(cluster):
    for id in ("", "..", "."):
        assert cluster.job(id) is None
    paths = {"x": "x", "../version": "..%2Fversion", "a?b=1#c": "a%3Fb%3D1%23c", "a b": "a%20b"}
    for id, path in paths.items():
        cluster._ray.answers[f"/api/jobs/{path}"] = answered(404)
        assert cluster.job(id) is None
    assert len(cluster._ray.asked) == len(paths)


def test_errors_of_rays_client_are_explained(cluster, monkeypatch):
    job = Job("x", "RUNNING", node="n")
    cluster._ray.answers["/api/v0/logs/file"] = requests.ConnectionError("Connection refused")
    with refused(r"http://here:1 .*Connection refused.*tunnel"):
        cluster.log(job)
    monkeypatch.setattr(cluster._ray, "list_jobs", lambda: cluster._ray.submit_job())
    with refused(r"here:1 .*jobs: Request failed .* exists\.$"):
        cluster.jobs()
    no_agent = RuntimeError("status code 500: No available agent to submit job, please try again later..")
    cluster._ray.answers["/api/jobs/x"] = no_agent
    with refused(r"later.*dashboard agent"):
        cluster.job("x")


def test_ctrl_c_stops_following_a_log(cluster):
    cluster._ray.tails, told = [["one\n", signal.SIGINT]], []
    with pytest.raises(KeyboardInterrupt):
        cluster.follow("x", told.append)
    assert told == ["one\n"]


def test_the_end_of_a_log(cluster):
    cluster._ray.answers["/api/v0/logs/file"] = answered(200, b"line\n")
    assert cluster.log(Job("x", "RUNNING", node="n"), 5) == "line\n"
    asked = {"node_id": "n", "filename": "job-driver-x.log", "lines": 5, "timeout": 60}
    assert cluster._ray.asked[0][1] == asked
    cluster._ray.answers["/api/v0/logs/file"] = answered(500, b"gone")
    assert cluster.log(Job("x", "RUNNING", node="n")) == ""
    assert cluster.log(Job("x", "PENDING")) == ""


def test_a_file_is_downloaded_from_the_log_folder(cluster, tmp_path):
    cluster._ray.answers["/api/v0/logs/file"] = answered(200, b"packed")
    cluster.download("n", "x.tar.gz", tmp_path / "x")
    assert (tmp_path / "x").read_bytes() == b"packed"
    cluster._ray.answers["/api/v0/logs/file"] = answered(500, b"A file is not found")
    with refused(r"x.tar.gz: A file is not found"):
        cluster.download("n", "x.tar.gz", tmp_path / "x")


def test_a_log_is_followed_over_a_connection_that_breaks(cluster, monkeypatch):
    monkeypatch.setattr(dashboard_client, "PAUSE", 0.0)
    broken = RuntimeError("WebSocket connection closed unexpectedly")
    cluster._ray.tails = [["one\n", "two\n", broken], [broken], ["one\ntw", "o\nthree\n"]]
    told = []
    cluster.follow("x", told.append)
    assert "".join(told) == "one\ntwo\nthree\n"
    cluster._ray.tails = [[OSError("refused")] for _ in range(dashboard_client.PATIENCE + 1)]
    with refused(r"http://here:1: refused.*raysim logs x --follow"):
        cluster.follow("x", told.append)
    assert cluster._ray.tails == []


def test_rays_variables_do_not_override_the_address(monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "elsewhere")
    with dashboard_connection.hide_ray_address_variables():
        assert "RAY_ADDRESS" not in os.environ
    assert os.environ["RAY_ADDRESS"] == "elsewhere"


# ---- nodes ---


def node(id, state="ALIVE", **fields):
    """A node as Ray 2.61 tells of it, of what matters here."""
    resources = fields.pop("has", {"CPU": 8.0, "memory": 2e10})
    about = {"nodeId": id, "state": state, "nodeManagerHostname": f"host-{id}", "endTimeMs": "0"}
    return {
        "raylet": about | {"resourcesTotal": resources} | fields.pop("raylet", {}),
        "mem": [64, 60, 6.2, 4],
    } | fields


def summary(*nodes, **taken):
    return json.dumps({"result": True, "data": {"summary": nodes, "nodeLogicalResources": taken}})


def test_reserved_resources_count_as_used():
    gpus = [{"name": "NVIDIA H200", "utilizationGpu": 3}] * 4
    text = summary(
        node("b", has={"CPU": 8.0, "GPU": 2.0}, gpus=gpus),
        node("a"),
        a="0.6000000000000001/8.0 CPU (0.30000000000000004 used of 1.0 reserved in placement groups)\n0B/22GiB memory",
        b="5.0/8.0 CPU\n1.0/2.0 GPU (0.5 used of 0.5 reserved in placement groups)\n1.0/1.0 accelerator_type:H200",
    )
    first, second = parse_dashboard_nodes(text)
    assert (first.name, first.alive, first.cpus, first.cpus_used) == ("host-a", True, 8.0, 1.3)
    assert (first.gpus, first.gpus_used, first.gpu_names) == (0.0, 0.0, ())
    assert (first.memory, first.memory_used) == (64, 4)
    assert (second.cpus_used, second.gpus, second.gpus_used) == (5.0, 2.0, 1.0)
    assert second.gpu_names == ("NVIDIA H200", "NVIDIA H200")


@pytest.mark.parametrize("taken", [{}, {"a": ""}, {"a": "3 of 8 CPUs"}])
def test_unknown_usage_is_not_zero(taken):
    (found,) = parse_dashboard_nodes(summary(node("a"), **taken))
    assert (found.cpus, found.cpus_used) == (8.0, None)


def test_the_latest_dead_nodes_come_last():
    gone = [node(str(i), "DEAD", has={}, raylet={"endTimeMs": str(i)}) for i in range(1, 100)]
    first, *others = parse_dashboard_nodes(summary(*gone, node("a", mem=None)))
    assert (first.name, first.memory) == ("host-a", None)
    assert [gone.name for gone in others] == [
        f"host-{i}" for i in range(99, 99 - dashboard_client.LATEST_GONE, -1)
    ]
    assert not any(gone.alive for gone in others)


@pytest.mark.parametrize(
    "text", ["", "[]", "Unauthorized", '{"data": {"summary": null}}', '{"data": {"summary": [{}]}}']
)
def test_another_answer_is_refused(text):
    with refused("cluster's nodes"):
        parse_dashboard_nodes(text)
