"""Experiments from the page run as many at once as there are cores, each once, whatever becomes of the server."""

import asyncio
import contextlib
import errno
import json
import os
import shutil
import subprocess
import sys
import textwrap
import time
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import folder_lock
from raysim._tools.web.queue import queue_routes, run_queue, untrusted_yaml
from raysim._tools.web.queue.run_queue import QueuedRun, QueueOwner, RunQueue
from raysim._tools.web.server_state import SITE, ServerState
from tests.support.processes import kill

pytestmark = pytest.mark.slow

QUICK = (sys.executable, str(Path(__file__).with_name("quick_run.py")))
EXPERIMENT = """
data: Digits
partition: {name: IID, clients: 10}
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2}
rounds: 3
"""


@pytest.fixture
def folder(tmp_path):
    """A served folder; runs that a test has left there end with it."""
    yield tmp_path
    for run in queued_runs(tmp_path):
        if run.is_process_alive and run.pid:
            kill(run.pid)


@pytest.fixture
def root(folder, monkeypatch):
    """The same, where runs take but a moment."""
    monkeypatch.setattr(run_queue, "COMMAND", QUICK)
    return folder


@pytest.fixture
def serving(root):
    """Makes queues of the folder, which start nothing more after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda cores=2: stack.enter_context(contextlib.closing(RunQueue(root, cores)))


def add(queue, name, text="0.3", cores=1, threads=None):
    (queue.root / name).mkdir()
    queue.add(text, {"path": name, "name": name, "cores": cores, "threads": threads})


def until(condition, seconds=60):
    """Wait for something, on a machine that may be busy."""
    end = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < end, "it never came"
        time.sleep(0.02)
    return found


def outcomes(root, *status):
    """What runs have left that are so, by their folder."""
    left = {file.parent.name: file.read_text() for file in root.glob("*/run.json")}
    facts = {name: json.loads(text) for name, text in left.items() if text}
    return {name: found for name, found in facts.items() if found["status"] in status}


def ended(root, number):
    return until(lambda: (found := outcomes(root, "finished", "stopped")) and len(found) == number and found)


def most_at_once(runs):
    spans = [run["span"] for run in runs]
    return max(sum(begin <= moment < end for begin, end in spans) for moment, _ in spans)


def starts(root):
    return (root / "starts.log").read_text().split()


def left_in_queue(root):
    return [file.parent for file in root.glob(".raysim-queue/*/request.json")]


def queued_runs(root):
    for place in left_in_queue(root):
        with contextlib.suppress(FileNotFoundError, ValueError):  # removed just now, or a test's own entry
            yield QueuedRun(place)


# ---- taking turns ---


def test_two_servers_share_two_cores(root, serving):
    queues = [serving(), serving()]
    for i in range(6):
        add(queues[i % 2], f"run-{i}")
    found = ended(root, 6)
    assert most_at_once(found.values()) <= 2
    assert sorted(starts(root)) == sorted(found)
    until(lambda: not left_in_queue(root))
    until(lambda: not queues[0].entries())


def test_runs_start_in_the_order_of_submission(root, serving):
    queue = serving(1)
    names = [f"run-{i}" for i in (3, 1, 2, 0)]
    for name in names:
        add(queue, name, "0.05")
    assert set(ended(root, 4)) == set(names)
    assert starts(root) == names


def test_a_run_that_needs_more_cores_than_there_are_runs_alone(root, serving):
    serving().close()
    queue = serving()
    for name, cores in (("small-0", 1), ("large", 8), ("small-1", 1), ("small-2", 1)):
        add(queue, name, cores=cores)
    found = ended(root, 4)
    first, last = found["large"]["span"]
    assert all(
        end < first or begin > last
        for name, run in found.items()
        if name != "large"
        for begin, end in [run["span"]]
    )


def test_runs_share_the_cores_as_threads(root, serving):
    early = serving(6)
    early.close()
    for name, threads in (("a", None), ("b", None), ("c", 1)):
        add(early, name, "1", threads=threads)
    serving(6)
    found = ended(root, 3)
    assert [found[name]["threads"] for name in "abc"] == ["2", "2", "1"]


# ---- servers that die ---


def test_runs_survive_a_killed_server_and_the_next_one_continues_the_queue(root, serving):
    program = f"""
        import time
        from pathlib import Path
        from raysim._tools.web.queue import run_queue
        run_queue.COMMAND = {QUICK!r}
        root = Path({str(root)!r})
        queue = run_queue.RunQueue(root, 2)
        for i in range(6):
            (root / f"run-{{i}}").mkdir()
            queue.add("1.5", {{"path": f"run-{{i}}", "name": "run", "cores": 1, "threads": 1}})
        time.sleep(600)
    """
    server = subprocess.Popen([sys.executable, "-c", textwrap.dedent(program)])
    until(lambda: len(outcomes(root, "running")) == 2)
    server.kill()
    server.wait()
    assert len(outcomes(root, "running")) == 2
    until(lambda: len(outcomes(root, "finished")) == 2)
    time.sleep(0.5)
    assert len(starts(root)) == 2  # nobody is there to start more

    queue = serving()
    assert until(lambda: {facts["status"] for facts in queue.entries().values()}) <= {"waiting", "starting"}
    found = ended(root, 6)
    assert sorted(starts(root)) == sorted(found)
    assert most_at_once(found.values()) <= 2


def test_incomplete_entries_are_removed(root, serving):
    half = root / ".raysim-queue" / "00000000000000000001"
    half.mkdir(parents=True)
    (half / "run.yaml").write_text("0.1")
    add(serving(), "a")
    ended(root, 1)
    assert starts(root) == ["a"]
    assert not half.exists()


def test_an_entry_removed_by_another_server_is_over(root, serving):
    run = QueuedRun(put(root, "00000000000000000001"))
    shutil.rmtree(run.place)
    assert (run.is_process_alive, run.has_begun, run.is_stopped, run.output_tail) == (False, False, False, "")
    serving()._await(subprocess.Popen(["true"]), run)
    assert not run.place.exists()


# ---- folders that others have written to ---


def put(root, name, text=EXPERIMENT, **changes):
    """An experiment in the queue that no page has sent."""
    place = root / ".raysim-queue" / name
    place.mkdir(parents=True)
    (place / "run.yaml").write_text(text)
    sender = QueueOwner.here(root).model_dump() | changes.pop("sender", {})
    request = {"path": name, "name": "name", "cores": 1, "threads": None, "since": 0, "sender": sender}
    (place / "request.json").write_text(json.dumps(request | changes))
    return place


def test_entries_that_the_page_has_not_written_are_ignored(root, serving):
    (root / "way_out").symlink_to(root.parent)
    changes = [{"cores": "2"}, {"cores": 0}, {"more": 1}, {"path": "../escaped"}, {"path": "way_out/run"}]
    places = [put(root, str(i), "0.1", **change) for i, change in enumerate(changes)]
    queue = serving()
    add(queue, "a", "0.1")
    assert ended(root, 1).keys() == {"a"}
    assert starts(root) == ["a"]
    until(lambda: queue.entries() == {})
    assert all(place.exists() for place in places)


def test_runs_of_others_wait_for_their_server(root, serving):
    senders = {"host": "elsewhere", "user": 12345, "root": "/other"}
    for i, (field, value) in enumerate(senders.items()):
        put(root, str(i), "0.1", sender={field: value})
    queue = serving(1)
    add(queue, "a", "0.1")
    assert ended(root, 1).keys() == {"a"}
    for i, value in enumerate(senders.values()):
        found = until(lambda i=i: queue.entries().get(str(i)))
        assert found["status"] == "waiting"
        assert str(value) in found["error"]
        assert "removed" in queue.stop(str(i))


def test_a_copy_of_the_folder_does_not_start_its_runs_again(root, tmp_path_factory, serving):
    first = serving()
    first.close()
    add(first, "a", "0.1")
    copy = tmp_path_factory.mktemp("copies") / "copy"
    shutil.copytree(root, copy)
    with contextlib.closing(RunQueue(copy, 2)) as other:
        assert "copied" in until(lambda: other.entries().get("a"))["error"]
        serving()
        assert ended(root, 1)
    assert not (copy / "starts.log").exists()


@pytest.mark.parametrize("host", ["elsewhere", ""])
def test_processes_of_other_machines_are_not_signalled(host, root, serving):
    victim = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    place = put(root, "1", "600", sender={"host": host} if host else {}, cores=8)
    (place / "begun").write_text(f"{victim.pid} {host}")
    lock = QueuedRun(place).lock()
    try:
        queue = serving(1)
        with pytest.raises(ConfigError, match="that page"):
            queue.stop("1")
        add(queue, "a", "0.1")
        assert ended(root, 1)
        assert victim.poll() is None
    finally:
        victim.kill()
        victim.wait()
        os.close(lock)


def test_experiments_are_checked_again_before_they_start(folder):
    put(folder, "1", EXPERIMENT.replace("Digits", "os:getcwd"))
    with contextlib.closing(RunQueue(folder, 2)) as queue:
        until(lambda: queue.entries().get("1", {}).get("status") == "failed")
        assert "'os:getcwd' is code" in queue.entries()["1"]["error"]
    assert [place.name for place in folder.iterdir()] == [".raysim-queue"]


# ---- refusals ---


@pytest.mark.parametrize(
    ("command", "text", "said"),
    [
        (QUICK, "refuse", "rounds must be a number."),
        (("/bin/sh", "-c", "echo no such Python >&2; exit 127"), "0.1", "no such Python"),
        (("/bin/sh", "-c", "kill -9 $$"), "0.1", "printed nothing"),
    ],
)
def test_a_run_that_fails_to_start_shows_why_until_it_is_removed(
    command, text, said, root, serving, monkeypatch
):
    monkeypatch.setattr(run_queue, "COMMAND", command)
    queue = serving()
    add(queue, "a", text)
    failed = lambda queue: queue.entries().get("a", {}).get("status") == "failed"
    until(lambda: failed(queue))
    found = queue.entries()["a"]
    assert said in found["error"]
    assert (found["name"], found["text"]) == ("a", text)
    assert abs(found["since"] - time.time()) < 100
    queue.close()
    again = serving()
    until(lambda: failed(again))
    time.sleep(0.3)
    assert failed(again)  # and is not tried anew
    assert "removed" in again.stop("a")
    until(lambda: not again.entries())
    assert not (root / "a").exists()


def test_the_queue_is_limited(root, serving, monkeypatch):
    monkeypatch.setattr(run_queue, "MOST", 2)
    queue = serving()
    queue.close()
    for name in ("a", "b"):
        add(queue, name)
    with pytest.raises(ConfigError, match="queue is full"):
        add(queue, "c")


def test_a_full_disk_is_reported_and_leaves_no_files(root, serving, monkeypatch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    queue = serving()
    queue.close()
    monkeypatch.setattr(run_queue, "MOST", 1)
    with monkeypatch.context() as disk:
        disk.setattr(Path, "replace", full)
        with pytest.raises(ConfigError, match=r"cannot be written: .*No space left"):
            add(queue, "a")
    assert [place.name for place in root.glob("**/*")] == [".raysim-queue", "lock"]
    add(queue, "a")
    with pytest.raises(ConfigError, match="queue is full"):
        add(queue, "b")
    assert not (root / "b").exists()


def test_studies_run_beside_the_queue(root, serving):
    serving()
    (root / ".raysim-queue").mkdir(exist_ok=True)
    folder_lock.require_safe_root_folder(root)
    folder_lock.require_no_file_conflicts(root, "")


# ---- stopping ---


def test_a_run_is_stopped_once_and_a_waiting_one_never_starts(root, serving):
    queue = serving(1)
    add(queue, "a", "600")
    add(queue, "b")
    add(queue, "c")
    until(lambda: outcomes(root, "running"))
    assert "removed" in queue.stop("b")
    assert "checkpoint" in queue.stop("a")
    assert "already" in queue.stop("a")
    found = ended(root, 2)
    assert (found["a"]["status"], found["a"]["signals"]) == ("stopped", 1)
    assert starts(root) == ["a", "c"]
    assert not (root / "b").exists()
    until(lambda: not left_in_queue(root))
    for path in ("a", "b", "elsewhere", "../a", ""):
        with pytest.raises(ConfigError, match="where it was started"):
            queue.stop(path)


def test_a_run_stopped_before_it_starts_leaves_no_files(root, serving, monkeypatch):
    monkeypatch.setattr(
        run_queue, "COMMAND", ("/bin/sh", "-c", f'sleep 0.5; exec {" ".join(QUICK)} "$@"', "sh")
    )
    queue = serving()
    add(queue, "a", "600")
    until(lambda: queue.entries().get("a", {}).get("status") == "starting")
    assert "will stop" in queue.stop("a")
    until(lambda: not queue.entries() and not left_in_queue(root))
    assert not (root / "starts.log").exists()
    assert not (root / "a").exists()


# ---- through HTTP ---


class ReadHere:
    """In place of the process beside the server."""

    async def call(self, function, *arguments, seconds):
        return getattr(untrusted_yaml, function.partition(":")[2])(*arguments)

    async def close(self):
        pass


def talk(site, conversation):
    """Have a conversation with a server: a coroutine of a function that sends JSON and returns status and answer."""

    async def held():
        app = web.Application()
        app[SITE] = site
        app.add_routes(queue_routes.ROUTES)
        app.on_cleanup.append(queue_routes.close)
        async with TestClient(TestServer(app)) as client:

            async def ask(path, /, **fields):
                answer = await client.post(f"/api/{path}", json=fields)
                return answer.status, await answer.json()

            return await conversation(ask, client)

    return asyncio.run(held())


def test_the_page_checks_starts_and_stops(root, serving):
    async def conversation(ask, _):
        mistaken = EXPERIMENT.replace("rounds: 3", "rounds: 0")
        assert (await ask("experiment/check", text=EXPERIMENT))[1][
            "summary"
        ] == "10 clients, 3 rounds, Averaging"
        status, wrong = await ask("experiment/check", text=mistaken)
        assert (status, wrong.pop("ok"), wrong["line"]) == (200, False, 6)
        assert "Simulation.rounds" in wrong["message"]
        assert await ask("experiment/start", text=mistaken, where="here") == (422, wrong)
        assert await ask("experiment/start", text=EXPERIMENT, where="here") == (201, {"path": "run-1"})
        assert await ask("experiment/start", text=EXPERIMENT, where="here") == (201, {"path": "run-2"})
        assert (await ask("runs/stop", path="run-2"))[0] == 200
        status, answer = await ask("runs/stop", path="run-3")
        assert status == 409
        assert "Ctrl-C" in answer["message"]

    queue = serving()
    queue.close()
    talk(ServerState(root, None, queue=queue, checks=ReadHere()), conversation)
    assert [place.name for place in root.iterdir() if place.name[0] != "."] == ["run-1"]


def test_invalid_requests_are_refused(root, serving):
    async def conversation(ask, client):
        bodies = [
            b"",
            b"{}",
            b"[]",
            b'{"text": 3}',
            b'{"text": "a", "more": 1}',
            b"[" * 100_000,
            b'{"text": "\\ud800"}',
            b"\xff",
        ]
        for path in ("experiment/check", "experiment/start", "runs/stop"):
            for body in bodies:
                answer = await client.post(
                    f"/api/{path}", data=body, headers={"Content-Type": "application/json"}
                )
                assert answer.status == 400, (path, body[:30])
        answer = await client.post("/api/experiment/check", data=json.dumps({"text": ""}).encode())
        assert answer.status == 400
        assert (await client.post("/api/experiment/start", json={"text": "", "where": "there"})).status == 400

    talk(ServerState(root, None, queue=serving(), checks=ReadHere()), conversation)


def test_with_a_url_runs_start_on_the_cluster_only():
    async def conversation(ask, _):
        status, answer = await ask("experiment/start", text=EXPERIMENT, where="here")
        assert status == 422
        assert "on the cluster" in answer["message"]
        assert (await ask("runs/stop", path="a"))[0] == 409
        assert (await ask("experiment/check", text=EXPERIMENT))[1]["ok"]

    talk(ServerState("memory://runs", None, checks=ReadHere()), conversation)


def test_real_runs_finish_and_stop(folder):
    queue = RunQueue(folder, 2)
    long = EXPERIMENT.replace("rounds: 3", "rounds: 1000000\nevaluate_every: 1000\nname: long")
    status = lambda name: json.loads((folder / name / "run.json").read_text())["status"]

    async def conversation(ask, _):
        assert await ask("experiment/start", text=EXPERIMENT, where="here") == (201, {"path": "run-1"})
        assert await ask("experiment/start", text=long, where="here") == (201, {"path": "long-1"})
        await asyncio.to_thread(until, (folder / "long-1" / "run.json").exists)
        pid = next(run.pid for run in queued_runs(folder) if run.request.path == "long-1")
        assert os.getpriority(os.PRIO_PROCESS, pid) >= min(19, os.nice(0) + 5)
        assert "checkpoint" in (await ask("runs/stop", path="long-1"))[1]["message"]
        await asyncio.to_thread(until, lambda: not left_in_queue(folder))

    talk(ServerState(folder, None, queue=queue), conversation)
    assert (status("run-1"), status("long-1")) == ("finished", "stopped")
    assert list((folder / "long-1" / "checkpoints").iterdir())
