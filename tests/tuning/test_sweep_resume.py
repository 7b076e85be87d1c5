"""A sweep whose process is killed with -9 in the middle: what had ended is kept, and nothing of it runs again."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from raysim.tuning import Sweep
from tests.support.commands import call
from tests.tuning.parts import interrupt

pytestmark = pytest.mark.usefixtures("blank_figures")

ROOT = Path(__file__).parents[2]
TEXT = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: {name: Linear}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 60
evaluate_every: 20
sweep:
  over: {local.batch_size: {grid: [SIZES]}}      # which no stack can hold
"""


def sized(runs):
    """A sweep of so many runs."""
    return TEXT.replace("SIZES", ", ".join(map(str, range(1, runs + 1))))


def killed(folder, runs, wait=120.0):
    """Start the command, kill it when two runs have ended; the lines that were written."""
    file = folder / "runs" / "sweeps" / "s" / "trials.jsonl"
    (folder / "s.yaml").write_text(sized(runs))
    command = [sys.executable, "-m", "raysim._tools.cli", "sweep", "s.yaml"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    process = subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    end = time.monotonic() + wait
    while process.poll() is None and time.monotonic() < end:
        if file.exists() and len(file.read_text().splitlines()) >= 2:
            break
        time.sleep(0.02)
    process.kill()
    output = process.communicate()[0].decode()
    assert process.returncode == -signal.SIGKILL, output
    return file.parent, file.read_text().split("\n")[:-1]  # without one that was cut short


def resumed(folder, before, runs=12):
    """Go on with it: in the end every run is there once, those from before as they were."""
    assert 2 <= len(before) < runs
    lines = []
    found = Sweep.read(folder).run(resume=True, tell=lines.append)
    assert lines
    after = (folder / "trials.jsonl").read_text().splitlines()
    assert after[: len(before)] == before
    keys = [(line["trial"], line["seed"]) for line in map(json.loads, after)]
    assert sorted(keys) == [(i, 0) for i in range(runs)]
    assert {run.status for run in found.runs} == {"finished"}
    assert [[row["round"] for row in run.rows] for run in found.runs] == [[0, 20, 40, 60]] * runs
    assert (folder / "best.yaml").exists()
    assert len(found.table()) == runs


@pytest.mark.slow
def test_a_kill_keeps_what_has_ended(tmp_path):
    resumed(*killed(tmp_path, 12))


@pytest.mark.slow
def test_ctrl_c_keeps_what_has_ended(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("s.yaml").write_text(sized(12))
    calls = interrupt(monkeypatch, call=3)
    assert call("sweep", "s.yaml") == 130
    assert "raysim sweep --resume runs/sweeps/s" in capsys.readouterr().err
    folder = Path("runs/sweeps/s")
    before = (folder / "trials.jsonl").read_text().splitlines()
    assert len(before) == 2
    assert (folder / "trials.parquet").exists()
    resumed(folder, before)
    assert len(calls) == 3 + 10
