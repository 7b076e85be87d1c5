"""The commands, on a cluster that only remembers what was asked of it."""

import json
from pathlib import Path

import pytest

import raysim as rs
from raysim._tools.cli import cluster_jobs
from raysim._tools.submit import dashboard_connection
from tests.support.commands import call
from tests.tools.submit.fakes import FakeCluster, line

TINY = """
data: Digits
partition: {name: IID, clients: 12}
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 3
"""


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    Path("tiny.yaml").write_text(TINY)
    fake = FakeCluster()
    monkeypatch.setattr(cluster_jobs, "connect_cluster", lambda address: fake)
    for name in dashboard_connection.VARIABLES:
        monkeypatch.delenv(name, raising=False)
    return fake


@pytest.fixture
def command(cluster, capsys):
    """Runs a command that ends with this exit code: what it printed, as ``out`` and ``err``."""

    def run(*arguments, code=0):
        assert call(*arguments) == code
        return capsys.readouterr()

    return run


@pytest.mark.slow
def test_submit_prints_the_id_and_reports_existing_runs(cluster, command):
    first = command("submit", "tiny.yaml", "rounds=4")
    (id,) = cluster.sent
    assert first.out == f"{id}\n"
    assert first.err == ""
    assert cluster.sent[id]["request"]["rounds"] == 4
    second = command("submit", "tiny.yaml", "rounds=4")
    assert second.out == f"{id}\n"
    assert "WAITING since" in second.err
    assert command("submit", "tiny.yaml", "rounds=4", "checkpoint_every=1", "--again").err == ""
    assert "restarts from round 0" in command("submit", "tiny.yaml", "checkpoint_seconds=0").err
    elsewhere = command("submit", "tiny.yaml", "checkpoint_every=1", "placement.address=head:6379")
    assert "placement.address is ignored: the run is on http://fake" in elsewhere.err


STUDY = """
study:
  seeds: 2
  variants:
    slow: {local.optimizer.lr: 0.01}
    fast: {local.optimizer.lr: 0.3}
"""


@pytest.mark.slow
def test_a_study_is_submitted_as_runs_in_one_folder(cluster, command, tmp_path):
    Path("two.yaml").write_text(TINY + STUDY)
    root = f"file://{tmp_path}/runs"
    said = command("submit", "two.yaml", "rounds=2", "--storage", root)
    folders = [sent["request"]["folder"] for sent in cluster.sent.values()]
    assert folders == [f"{root}/two/{run}" for run in ("slow-0", "slow-1", "fast-0", "fast-1")]
    assert said.out.split() == list(cluster.sent)
    assert all(id.startswith(("two-slow-", "two-fast-")) for id in cluster.sent)
    assert "4 runs" in said.err
    assert f"raysim compare two.yaml rounds=2 --ended --folder {root}/two" in said.err
    again = command("submit", "two.yaml", "rounds=2", "--storage", root)
    assert "4 of which existed" in again.err
    assert len(cluster.sent) == 4
    assert "omit --again and --watch" in command("submit", "two.yaml", "--watch", code=2).err
    there = "raysim compare two.yaml rounds=3 --ended --folder ~/raysim-runs/two"
    assert there in command("submit", "two.yaml", "rounds=3").err


@pytest.mark.parametrize("tune", ["", ", tune: true"])
def test_a_study_whose_condition_removes_a_compressor_is_not_sent(cluster, command, tune):
    variants = "{a: {}, b: {uplink: [Sign], cohort: 2}}"
    text = f"{TINY}study: {{variants: {variants}, conditions: {{c: {{uplink: [ATTACK]}}}}{tune}}}"
    Path("s.yaml").write_text(text.replace("ATTACK", "{name: SignFlip, hostile: 0.25}"))
    assert "overwrites uplink" in command("submit", "s.yaml", code=2).err
    assert not cluster.sent
    Path("s.yaml").write_text(text.replace("ATTACK", "{name: SignFlip, hostile: 0.25}, ..."))
    command("submit", "s.yaml")
    assert cluster.sent


@pytest.mark.slow
def test_finished_runs_of_a_study_on_a_cluster_are_compared(cluster, command, tmp_path):
    Path("two.yaml").write_text(TINY + STUDY)
    root = f"file://{tmp_path}/runs"
    command("submit", "two.yaml", "rounds=2", "--storage", root)
    ended = ("--ended", "--folder", f"{root}/two")
    assert "4 of the study's 4 runs in" in command("compare", "two.yaml", "rounds=2", *ended, code=2).err
    for sent in list(cluster.sent.values())[:3]:  # as the cluster does it; the last one waits
        rs.Simulation.from_yaml(sent["files"]["experiment.yaml"].decode()).run(sent["request"]["folder"])
    said = command("compare", "two.yaml", "rounds=2", *ended).out
    assert "slow, seed 1: loss" in said
    assert "fast, seed 1: left out: not begun" in said
    assert Path("two.png").exists()
    assert "rounds changed since" in command("compare", "two.yaml", "rounds=3", *ended, code=2).err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["submit"], "Give an experiment to submit, or a run to resume"),
        (["submit", "nowhere.yaml"], "nowhere.yaml cannot be read"),
        (["submit", "tiny.yaml", "local.optimizer.lr=-1"], "SGD.lr must be greater than 0"),
        (["submit", "tiny.yaml", "--storage", "runs"], "is a relative path"),
        (["submit", "tiny.yaml", "--storage", "memory://runs"], "is lost when the process ends"),
        (["submit", "tiny.yaml", "--storage", "sftp://me:secret@host/runs"], "contains a password"),
        (["submit", "--resume", "sftp://me:secret@host/runs/x"], "contains a password"),
        (["submit", "tiny.yaml", "--code", "nowhere"], "The folder nowhere given by --code does not exist"),
        (["submit", "--resume", "x", "--again"], "omit --storage and --again"),
        (["submit", "--resume", "x"], "has no run x"),
        (["status", "file:///nowhere/x"], "is not a run's folder"),
        *(
            ([command, id], f"has no run {id}. List its runs with: raysim runs")
            for command in ("status", "logs", "stop", "fetch")
            for id in ("x", "theirs")
        ),
    ],
)
def test_bad_input_gives_one_line_and_exit_code_2(cluster, command, arguments, said):
    cluster.put("theirs", metadata={})  # a job that is not raysim's
    err = command(*arguments, code=2).err
    assert said in err
    assert err.startswith("raysim: ")
    assert err.count("\n") == 1
    assert (cluster.sent, cluster.stopped) == ({}, [])


def test_runs_lists_each_run_in_its_latest_attempt(cluster, command):
    assert "No run has been submitted to http://fake:8265" in command("runs").out
    cluster.put("a-1", "FAILED", line("round"), code=-9)
    cluster.put("a-1.2", "RUNNING", line("round", round=5, rounds=9, loss=0.25, folder="/r/a-1"))
    cluster.put("b-1", "PENDING")
    head, *rows = [row.split() for row in command("runs").out.splitlines()]
    assert head == ["run", "state", "rounds", "loss", "since", "folder"]
    first, second = rows
    assert first[:4] == ["a-1.2", "RUNNING", "5/9", "0.2500"]
    assert second[:4] == ["b-1", "WAITING", "0/9", "2001-09-09"]
    cluster.put("c-1", "PENDING", metadata={"raysim": "1", "folder": "s3://bucket/" + "long/" * 40})
    assert command("runs").out.endswith("long/" * 40 + "\n")  # a run is a line, however long


def test_status_by_url_comes_from_the_cluster_if_possible(cluster, command, monkeypatch):
    metadata = {"raysim": "1", "folder": "file:///nowhere/a-1", "rounds": "9"}
    cluster.put("a-1", "RUNNING", line("round", round=5, rounds=9), metadata=metadata)
    monkeypatch.setenv("RAYSIM_ADDRESS", cluster.address)
    assert "state       RUNNING since" in command("status", "file:///nowhere/a-1/").out


def test_status_by_url_without_a_cluster(command, monkeypatch, tmp_path):
    url = f"file://{tmp_path}/run"
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "run.json").write_text(json.dumps({"status": "running", "round": 3, "rounds": 9}))
    (tmp_path / "run" / "metrics.jsonl").write_text('{"round": 5, "loss": 0.5}\n')
    out = command("status", url).out
    assert "state       LOST\n" in out
    assert "rounds      5/9\n" in out  # as its metrics have it; run.json is of the last checkpoint
    assert "resuming it here would take it from its current driver" in out
    assert "checkpoint  none" in out
    assert f"resume      raysim submit --resume {url}\n" in out

    def gone(address):
        raise rs.ConfigError("Nothing answers at http://gone:1.")

    monkeypatch.setattr(cluster_jobs, "connect_cluster", gone)
    monkeypatch.setenv("RAYSIM_ADDRESS", "http://gone:1")
    told = command("status", url)
    assert "Nothing answers at http://gone:1." in told.err
    assert told.out == out


def test_status_shows_reasons_and_how_to_resume(cluster, command):
    cluster.put("w-1", "RUNNING", line("waiting", text="waiting for 2 CPU (free: 0 CPUs, 0 GPUs)"))
    out = command("status", "w-1").out
    assert "state       WAITING since 2001-09-09" in out
    assert "waiting     for 2 CPU (free: 0 CPUs, 0 GPUs)" in out
    failed = line("failed", text="client 3 failed", traceback="Traceback\n  boom", loss=0.5, accuracy=0.75)
    cluster.put("f-1", "FAILED", failed, code=1)
    out = command("status", "f-1").out
    assert "error       client 3 failed\n            Traceback\n              boom\n" in out
    assert "accuracy    75.0 %" in out
    assert "checkpoint  none" in out
    assert "resume      raysim submit --resume f-1\n" in out
    cluster.put("f-1.2", "STOPPED", line("ended", status="stopped", checkpoint=7))
    out = command("status", "f-1").out
    assert "run         f-1.2\n" in out
    assert "checkpoint  round 7\n" in out


def test_logs_of_the_latest_attempt(cluster, command):
    cluster.put("a-1.2", "STOPPED", line("round", round=4, rounds=9))
    cluster.put("a-1.3", "RUNNING", line("round", round=5, rounds=9, loss=0.25) + "Killed")
    assert "round 4/9" in command("logs", "a-1.2").out
    shown = command("logs", "a-1").out.splitlines()
    assert [text[10:] for text in shown] == ["round 5/9  loss 0.2500", ""]
    assert json.loads(command("logs", "a-1", "--json").out)["loss"] == 0.25


def test_stop_ends_the_latest_attempt(cluster, command):
    cluster.put("a-1", "STOPPED")
    assert "STOPPED" in command("stop", "a-1", code=2).err
    cluster.put("a-1.2", "RUNNING", line("round"))
    assert "raysim submit --resume a-1" in command("stop", "a-1").out
    assert cluster.stopped == ["a-1.2"]


@pytest.mark.parametrize(
    ("status", "log", "code", "exits"),
    [
        ("SUCCEEDED", line("ended", status="finished"), 0, 0),
        ("FAILED", line("failed", text="client 3 failed"), 1, 1),
        ("FAILED", line("failed", text="no GPU"), 2, 2),
        ("FAILED", line("ended", status="diverged"), 3, 3),
        ("STOPPED", line("ended", status="stopped"), None, 130),
        ("FAILED", line("round", round=1), -9, 1),
    ],
)
def test_watch_has_the_exit_code_of_the_run(cluster, command, status, log, code, exits):
    def follow(id, tell):
        cluster.set(id, status=status, code=code)
        cluster.logged[id] = log
        tell(log)

    cluster.follow = follow
    err = command("submit", "tiny.yaml", "--watch", code=exits).err
    assert ("client 3 failed" in err, "killed by signal 9" in err) == (exits == 1 and code == 1, code == -9)
