"""A cluster in the page: over HTTP, on a cluster that only remembers, and on a real one."""

import asyncio
import shutil
import socket

import pytest
import yaml

import raysim as rs
from raysim._core.plugin import ConfigError
from raysim._experiment.storage.read_run_folder import read_metrics
from raysim._tools.web import cluster_connection, cluster_routes
from tests.support.experiments import digits
from tests.tools.submit.fakes import line
from tests.tools.web.fake_cluster import (
    ADDRESS,
    Here,
    talk,
    told,
)


def test_runs_and_nodes(fake, tmp_path):
    fake.put("x-1", log=line("round", round=4, rounds=9, loss=0.5, accuracy=0.75))

    async def conversation(browser):
        return await (await browser.get("/api/cluster")).json()

    found = talk(conversation, tmp_path)
    (job,), (node,) = found["jobs"], found["nodes"]
    assert (found["address"], found["waiting"]) == (ADDRESS, 0)
    assert (job["id"], job["state"], job["round"], job["rounds"]) == ("x-1", "RUNNING", 4, 9)
    assert (node["cpus"], node["cpus_used"], node["gpus_used"], node["gpu_names"]) == (
        8,
        1.5,
        None,
        ["NVIDIA H200"],
    )


def test_simultaneous_browsers_cost_one_request(fake, tmp_path):
    fake.put("x-1", log=line("round"))

    async def conversation(browser):
        answers = await asyncio.gather(*(browser.get("/api/cluster") for _ in range(10)))
        assert {answer.status for answer in answers} == {200}
        assert fake.looks == 1
        status, message = await told(browser, "stop", "x-1")
        assert (status, fake.stopped) == (200, ["x-1"])
        assert "checkpoint" in message
        fake.looks = 0
        await browser.get("/api/cluster")
        assert fake.looks == 1

    talk(conversation, tmp_path)


def test_a_lost_cluster_is_reported_until_it_is_back(fake, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_connection, "FRESH", 0.0)

    async def conversation(browser):
        fake.gone = "Nothing answers at http://fake:8265."
        answer = await browser.get("/api/cluster")
        assert (answer.status, await answer.text()) == (502, fake.gone)
        assert await told(browser, "stop", "x-1") == (409, fake.gone)
        fake.gone = ""
        assert (await browser.get("/api/cluster")).status == 200

    talk(conversation, tmp_path)


def test_a_server_without_a_cluster_says_so(tmp_path):
    async def conversation(browser):
        for answer in (
            await browser.get("/api/cluster"),
            await browser.post("/api/cluster/stop", json={"id": "x"}),
        ):
            assert answer.status == 404
            assert "raysim serve --address" in await answer.text()
        with pytest.raises(ConfigError, match="shows no cluster"):
            await cluster_routes.submit(browser.site, "rounds: 3")

    talk(conversation, tmp_path, None)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"{}",
        b'{"id": 3}',
        b'{"id": "../x"}',
        b'{"id": "..", "to": "/etc"}',
        b'{"id": "a/b"}',
        b"\xff",
    ],
)
def test_requests_without_a_valid_id_do_nothing(fake, tmp_path, body):
    async def conversation(browser):
        return [
            (await browser.post(f"/api/cluster/{n}", data=body)).status for n in ("stop", "resume", "fetch")
        ]

    assert talk(conversation, tmp_path) == [400, 400, 400]
    assert fake.looks == 0


def test_a_stopped_run_is_resumed_once(fake, tmp_path):
    fake.put("x-1", "STOPPED", metadata={"raysim": "1", "folder": "/runs/x-1", "experiment": "rounds: 3"})

    async def conversation(browser):
        assert await told(browser, "resume", "x-1") == (200, "Resumed x-1 as x-1.2.")
        status, message = await told(browser, "resume", "x-1")
        assert status == 409
        assert "WAITING" in message

    talk(conversation, tmp_path)
    assert list(fake.sent) == ["x-1.2"]


def test_runs_are_downloaded_but_never_over_themselves(fake, tmp_path):
    """The served folder may be the one that the cluster's runs write to."""
    root, elsewhere = (tmp_path / "runs").resolve(), tmp_path / "elsewhere"
    digits(rounds=1).run(root / "x-1")
    digits(rounds=1).run(elsewhere / "y-1")
    before = {file: file.stat().st_mtime_ns for file in (root / "x-1").rglob("*")}
    fake.put("x-1", "SUCCEEDED", metadata={"raysim": "1", "folder": str(root / "x-1")})
    fake.put("y-1", "SUCCEEDED", metadata={"raysim": "1", "folder": f"file://{elsewhere}/y-1"})

    async def conversation(browser):
        assert await told(browser, "fetch", "x-1") == (200, "x-1 is in this folder already: x-1")
        status, message = await told(browser, "fetch", "y-1")
        assert (status, "fetched/y-1" in message) == (200, True)

    talk(conversation, root)
    assert len(read_metrics(root / "fetched" / "y-1")) == 2
    assert {file: file.stat().st_mtime_ns for file in (root / "x-1").rglob("*")} == before
    shutil.rmtree(root / "fetched")
    (root / "fetched").symlink_to(tmp_path)
    status, message = talk(lambda browser: told(browser, "fetch", "y-1"), root)
    assert (status, "leaves the served folder" in message) == (409, True)
    url = lambda browser: told(browser, "fetch", "x-1")
    assert talk(url, f"file://{root}")[0] == 409


def test_downloads_run_one_at_a_time(monkeypatch):
    running, most = 0, 0

    class Slow(Here):
        async def call(self, *_, seconds):
            nonlocal running, most
            running, most = running + 1, max(most, running + 1)
            await asyncio.sleep(0.01)
            running -= 1

    async def fetch_twice():
        cluster = cluster_connection.Dashboard(ADDRESS)
        await asyncio.gather(cluster.call("fetch", "a"), cluster.call("fetch", "a"))

    monkeypatch.setattr(cluster_connection, "HelperProcess", Slow)
    asyncio.run(fetch_twice())
    assert most == 1


def test_an_experiment_is_submitted_from_the_page(fake, tmp_path):
    text = digits(name="mine").to_yaml()

    async def conversation(browser):
        done = await cluster_routes.submit(browser.site, text)
        assert done["folder"] == f"~/raysim-runs/{done['id']}"
        assert done["id"] == (await cluster_routes.submit(browser.site, text))["id"]
        return done["id"]

    (sent,) = [talk(conversation, tmp_path)]
    assert rs.Simulation.from_yaml(fake.sent[sent]["files"]["experiment.yaml"].decode()) == digits(
        name="mine"
    )


@pytest.mark.parametrize(
    ("field", "why"),
    [
        (
            "data: {name: Npz, path: mine.npz}",
            "needs mine.npz",
        ),
        ("data: {name: Npz, path: /etc/passwd}", "a relative path"),
        ("data: {name: CIFAR10}", "needs data"),
        ("model: 'nets:Net'", "is code"),
        ("loggers: [TensorBoard]", "loggers"),
    ],
)
def test_experiments_with_local_files_or_code_are_refused(fake, tmp_path, field, why):
    text = yaml.safe_dump(yaml.safe_load(digits().to_yaml()) | yaml.safe_load(field))

    async def conversation(browser):
        with pytest.raises(ValueError, match=why):
            await cluster_routes.submit(browser.site, text)

    talk(conversation, tmp_path)
    assert fake.sent == {}


@pytest.mark.slow
def test_two_requests_to_a_missing_cluster_are_both_answered(tmp_path):
    """With the real processes, which end after each call."""

    async def conversation(browser):
        return await asyncio.gather(*(told(browser, "resume", id) for id in ("x-1", "y-1")))

    with socket.socket() as taken:  # which nobody listens at
        taken.bind(("127.0.0.1", 0))
        answers = talk(conversation, tmp_path, f"http://127.0.0.1:{taken.getsockname()[1]}")
    assert [(status, message[:15]) for status, message in answers] == [(409, "Nothing answers")] * 2
