"""The job itself: without torch while it waits, clear when it refuses, brief in its log."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import raysim as rs
from raysim._clients.worker import ClientError
from raysim._experiment.storage.folder_lock import Superseded
from raysim._report.events import Ended, Evaluated, Ready, RoundDone, Saved, Warned
from raysim._tools.submit import job_entrypoint
from tests.coordinator.config_errors import refused
from tests.support.experiments import digits


@pytest.mark.slow
def test_a_job_waits_without_torch():
    code = """
import sys
import raysim._tools.submit.job_entrypoint, raysim._tools.submit.pack_folder
from raysim._actors.cluster import capacity, placement_groups
from raysim._experiment.storage import file_io
from raysim._core.placement import Placement
print(*sorted({"torch", "pandas", "sklearn", "matplotlib"} & set(sys.modules)))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "\n"), done.stderr


@pytest.fixture
def request_for(tmp_path, monkeypatch):
    """Writes the request of a job into the current folder; returns it."""
    (tmp_path / "job").mkdir()
    monkeypatch.chdir(tmp_path / "job")

    def write(text=None, resume=False, overrides=(), folder=None):
        folder = folder or str(tmp_path / "run")
        request = {"id": "x-1", "folder": folder, "resume": resume, "overrides": list(overrides)}
        Path(job_entrypoint.REQUEST).write_text(json.dumps(request))
        if text is not None:
            Path("experiment.yaml").write_text(text)
        return request

    return write


def said(capsys):
    return [json.loads(line) for line in capsys.readouterr().out.splitlines()]


def test_only_the_placement_is_read_before_a_run_queues(request_for):
    def placed(*overrides, text=None):
        request = request_for(text or sim.to_yaml(), overrides=overrides)
        return job_entrypoint.checked_placement(request, request["folder"])

    sim = digits(placement=rs.Placement(actors=3, gpus_per_actor=0.25, wait=5.0))
    assert placed() == sim.placement
    assert placed("placement.actors=1", "rounds=9") == rs.Placement(actors=1, gpus_per_actor=0.25, wait=5.0)
    assert placed("placement={actors: 2}") == rs.Placement(actors=2)
    assert placed(text="rounds: 3") == rs.Placement()
    with refused(r"placement: .*'actor'.*raysim describe Placement"):
        placed("placement.actor=1")


def test_a_resumed_run_uses_the_experiment_in_its_folder(request_for, tmp_path):
    digits(rounds=1, name="theirs").run(tmp_path / "run")
    request = request_for("name: ours", resume=True)
    assert "name: theirs" in job_entrypoint.experiment_text(request, request["folder"])
    request = request_for("name: ours", resume=True, folder=f"file://{tmp_path}/nowhere")
    assert job_entrypoint.experiment_text(request, request["folder"]) == "name: ours"


def test_requests_that_cannot_run_fail_at_once(request_for, tmp_path, capsys):
    digits(rounds=1).run(tmp_path / "run")
    request_for(digits().to_yaml())
    assert job_entrypoint.main() == 2
    (line,) = said(capsys)
    assert (line["event"], line["error"], line["run"]) == ("failed", "ConfigError", "x-1")
    assert f"raysim submit --resume {tmp_path}/run" in line["text"]
    assert "traceback" not in line
    Path("experiment.yaml").unlink()
    request_for(resume=True, folder=str(tmp_path / "nowhere"))
    assert job_entrypoint.main() == 2
    assert "nowhere is not a run's folder: it has no experiment.yaml" in said(capsys)[0]["text"]
    assert not (tmp_path / "nowhere").exists()


@pytest.mark.parametrize("scheme", ["", "file://"])
def test_unwritable_storage_is_reported_before_a_run_queues(request_for, capsys, scheme, tmp_path):
    (tmp_path / "file").write_text("in the way")
    request_for(digits().to_yaml(), folder=f"{scheme}{tmp_path}/file/run")
    assert job_entrypoint.main() == 2
    (line,) = said(capsys)
    assert f"{tmp_path}/file/run cannot be written" in line["text"]
    assert line["error"] == "ConfigError"


def test_a_missing_file_is_reported_by_its_relative_path(request_for, capsys):
    request_for()
    for here in (Path.cwd(), "/tmp/ray/session_1/runtime_resources/working_dir_files/_ray_pkg_12ab"):
        job_entrypoint.report_failure(
            rs.ConfigError(f"No file at {here}/data/mine.npz."), job_entrypoint.Log("x")
        )
        text = said(capsys)[0]["text"]
        assert text.startswith("No file at data/mine.npz.")
        assert "--code" in text
    job_entrypoint.report_failure(rs.ConfigError("No file at /data/mine.npz."), job_entrypoint.Log("x"))
    assert said(capsys)[0]["text"] == "No file at /data/mine.npz."


def test_a_run_without_run_json_is_resumed_from_its_checkpoint(request_for, tmp_path, capsys):
    digits(rounds=2).run(tmp_path / "run")
    (tmp_path / "run" / "run.json").unlink()
    request = request_for(resume=True, overrides=["rounds=3"])
    assert job_entrypoint.run_experiment(request, request["folder"], job_entrypoint.Log("x-1")) == "finished"
    assert [line["round"] for line in said(capsys) if line["event"] == "resumed"] == [2]


def test_exit_codes_and_tracebacks(capsys):
    def failed(error):
        try:
            raise error
        except Exception as caught:
            return job_entrypoint.report_failure(caught, job_entrypoint.Log("x")), said(capsys)[0]

    for error, expected in (
        (ClientError("it failed"), 1),
        (rs.ConfigError("no"), 2),
        (Superseded("taken"), 2),
    ):
        code, line = failed(error)
        assert (code, line["text"], "traceback" in line) == (expected, str(error), False)
    code, line = failed(ZeroDivisionError())
    assert (code, line["text"]) == (1, "ZeroDivisionError")
    assert line["traceback"].splitlines()[-1] == "ZeroDivisionError"


def test_log_lines_are_few_and_complete(capsys):
    log = job_entrypoint.Log("x-1", folder="/runs/x-1", rounds=1000)
    log.watch(Ready(rounds=1000, clients=30))
    for round in range(1, 1001):
        log.watch(Evaluated(round, {"loss": 1 / round}))
        log.watch(RoundDone(round, client_updates=round, seconds=0.1))
        log.watch(Saved(round))
        log.watch(Warned("a memory is large"))
    log.watch(Evaluated(1001, {"loss": float("nan")}))
    log.watch(Ended("diverged", 1001))
    lines = said(capsys)
    assert len(lines) < 30
    assert [line["event"] for line in lines[:4]] == ["prepared", "round", "checkpoint", "warning"]
    assert sum(line["event"] == "warning" for line in lines) == 1
    last = lines[-1]
    assert {k: v for k, v in last.items() if k != "time"} == {
        "run": "x-1", "level": "warning", "event": "ended", "folder": "/runs/x-1", "rounds": 1000, "round": 1001,
        "loss": None, "client_updates": 1000, "seconds": 0.1, "checkpoint": 1000, "status": "diverged",
    }  # fmt: skip
    assert last["time"].endswith("+00:00")
