"""Runs on a head node of the tests' own, with a token: submitted, watched, stopped, lost, resumed and fetched."""

import asyncio
import json
import os
import signal
import time

import pytest

import raysim as rs
from raysim._tools.submit import run_states
from raysim._tools.submit.dashboard_client import Cluster
from tests.jobs.study.tuned_study_file import TEXT as TUNED
from tests.support.experiments import digits, same
from tests.tools.submit.heads import head
from tests.tools.web.fake_cluster import talk, told

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def cluster():
    """One head node with a token, for all tests whose point is not the head itself."""
    with head() as found:
        yield found


@pytest.fixture(autouse=True)
def token(cluster, monkeypatch):
    """The laptop knows address and token, and has no RAY_AUTH_MODE set."""
    monkeypatch.delenv("RAY_AUTH_MODE", raising=False)
    monkeypatch.setenv("RAYSIM_ADDRESS", cluster.address)
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(cluster.home / "token"))


def experiment(file, **changes):
    sim = digits(**changes)
    file.write_text(sim.to_yaml())
    return sim


def test_submit_watch_fetch(laptop, tmp_path, cluster):
    sim = experiment(tmp_path / "first.yaml")
    shown = laptop("submit", "first.yaml", "--watch")
    id = shown.split()[0]
    assert id.startswith("first-")
    assert "prepared 30 clients" in shown
    assert "ended: finished" in shown
    assert laptop("submit", "first.yaml") == f"{id}\n"
    assert [job.id for job in Cluster().jobs() if job.id.startswith("first-")] == [id]
    assert f"state       {run_states.FINISHED}" in laptop("status", id)
    assert id in laptop("runs")
    lines = [json.loads(line) for line in laptop("logs", id, "--json").splitlines()]
    assert {line["run"] for line in lines} == {id}
    assert [line["event"] for line in lines][-1] == "ended"
    assert "round 1/4  loss" in laptop("logs", id, "--follow")
    assert laptop("fetch", id, "--to", "here", "--checkpoints") == "here\n"
    here, whole = rs.Result.read("here"), sim.run(None)
    assert same(here, whole)
    assert laptop("plot", "here", "--out", "p.png") == "p.png\n"
    assert (cluster.runs / id / "run.json").exists()
    assert not list((cluster.home / "session_latest" / "logs").glob("raysim-fetch-*.tar.gz"))


def test_a_tuned_study_is_one_job_with_the_table_of_this_process(laptop, tmp_path):
    (tmp_path / "s.yaml").write_text(TUNED)
    shown = laptop("submit", "s.yaml", "--watch")
    id = shown.split()[0]
    assert "chosen values" in shown
    assert [job.id for job in Cluster().jobs() if job.id.startswith("s-")] == [id]
    laptop("fetch", id, "--to", "here")
    there, here = (
        rs.Study.from_yaml(TUNED, name="s").read("here"),
        rs.Study.from_yaml(TUNED, name="s").run(None),
    )
    assert there.table().drop(columns="seconds").equals(here.table().drop(columns="seconds"))
    assert there.tuning.table()["val_loss"].equals(here.tuning.table()["val_loss"])
    assert (tmp_path / "here" / "study.png").exists()


def test_commands_without_the_token_are_refused(laptop, monkeypatch, cluster, tmp_path):
    experiment(tmp_path / "other.yaml")
    before = len(Cluster().jobs())
    monkeypatch.setenv("RAY_AUTH_TOKEN_PATH", str(tmp_path / "nowhere"))
    for command in (["submit", "other.yaml"], ["runs"], ["logs", "x"], ["stop", "x"], ["fetch", "x"]):
        assert f"The cluster at {cluster.address} needs a token" in laptop(*command, code=2)
    monkeypatch.setenv("RAY_AUTH_TOKEN", "f" * 64)
    assert "rejects the token from RAY_AUTH_TOKEN" in laptop("submit", "other.yaml", code=2)
    monkeypatch.setenv("RAY_AUTH_TOKEN", cluster.token)
    assert len(Cluster().jobs()) == before


def test_a_killed_run_is_resumed_and_then_stopped_and_fetched_from_the_page(laptop, tmp_path, cluster):
    """kill -9 of the driver, then a stop, in one folder."""
    experiment(
        tmp_path / "long.yaml",
        rounds=1_000_000,
        evaluate_every=50,
        checkpoint_every=20,
    )
    storage = tmp_path / "shared"
    id = laptop("submit", "long.yaml", "--storage", storage).strip()
    laptop.until(id, run_states.RUNNING, seen=lambda run: run.facts.get("checkpoint"))
    (driver,) = [pid for pid in cluster.pids("raysim._tools.submit.job_entrypoint") if _is_of(pid, id)]
    os.kill(driver, signal.SIGKILL)
    lost = laptop.until(id, run_states.LOST)
    assert "signal 9" in lost.error
    assert f"raysim submit --resume {id}" in laptop("status", id)
    assert laptop("submit", "--resume", id, "placement.threads=1") == f"{id}.2\n"

    async def conversation(browser):
        again = await shown(browser, f"{id}.2", run_states.RUNNING, lost.facts["checkpoint"] + 1)
        assert again["rounds"] == 1_000_000
        assert (await told(browser, "stop", f"{id}.2"))[0] == 200
        stopped = await shown(browser, f"{id}.2", run_states.STOPPED, again["round"])
        assert stopped["resume"] == f"raysim submit --resume {id}"
        nodes = (await (await browser.get("/api/cluster")).json())["nodes"]
        assert [(node["alive"], node["cpus"], node["gpus"]) for node in nodes] == [(True, 2, 0)]
        status, message = await told(browser, "fetch", f"{id}.2")
        assert status == 200, message
        return stopped["round"]

    (tmp_path / "page").mkdir()
    round = talk(conversation, (tmp_path / "page").resolve(), cluster.address)
    facts = laptop.until(f"{id}.2", run_states.STOPPED).facts
    assert facts["checkpoint"] == facts["round"] == round
    for folder in (storage / id, tmp_path / "page/fetched" / id):
        there = json.loads((folder / "run.json").read_text())
        assert (there["status"], there["round"]) == ("stopped", round)


async def shown(browser, id, state, round=0):
    """A run as the page has it, once it is in a state and has come to a round."""
    end = time.monotonic() + 400  # a busy machine imports torch for a minute
    while time.monotonic() < end:
        answer = await browser.get("/api/cluster")
        assert answer.status == 200, await answer.text()
        job = next(job for job in (await answer.json())["jobs"] if job["id"] == id)
        if job["state"] == state and (job["round"] or 0) >= round:
            return job
        await asyncio.sleep(0.3)
    raise AssertionError(job)


def _is_of(pid, id):
    with open(f"/proc/{pid}/environ") as file:
        return f"RAYSIM_GROUP=raysim-{id}\0" in file.read()
