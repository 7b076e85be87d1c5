"""Jobs of scripts and notebooks move to workers, and come back without a loss if their code changes variables."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.jobs.late_workers import require_same, study
from tests.jobs.machines import note_calls_on_two_virtual_cores, pretend_that_the_next_job_proves_slow
from tests.support.notebooks import Kernel

pytestmark = pytest.mark.slow

PROGRAM = """
import dataclasses, logging, os, threading, time, warnings
import numpy as np, pandas as pd, torch
import raysim as rs
from raysim.loggers.logger import LoggerRun
from raysim._jobs import hardware_choice, local_time_and_memory

hardware_choice.usable_cores = lambda: 2
local_time_and_memory.WORTH = 0
PROCESS = os.getpid()
x = np.random.default_rng(0).random((1200, 64), np.float32)
y = x[:, :3].argmax(1)

class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(64, 3)

@dataclasses.dataclass(frozen=True)
class Mine(rs.parts.Rule):
    scale: float = 1.0

    def round(self, clients, server):
        act(self.scale, server.round)
        return server.at(server.x_P + self.scale * clients.mean(lambda cohort, x: cohort.update(x), server.x_P))

def run(folder, concurrent=None, tune=None, **fields):
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, x[:50] + 0.1, y[:50]), partition=rs.partitions.IID(clients=3), model=Net,
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8), rounds=9, **fields,
    )
    variants = {"a": sim.replaced(rule=Mine()), "b": sim.replaced(rule=Mine(0.5))}
    with warnings.catch_warnings(record=True) as caught:
        study = rs.Study("s", variants, seeds=2, concurrent=concurrent, tune=tune).run(folder)
    table = pd.concat(sum(study.runs.values(), []))
    return list(table.loss), "".join(str(w.message) for w in caught if "in this process" in str(w.message))
"""
LEAVES = """
def act(scale, round):
    if round == 8 and os.getpid() != PROCESS:
        print("printed on a worker")
        logging.getLogger("mine").info("logged")

ended = []

class Run(LoggerRun):
    id = "1"
    def log(self, rows): pass
    def close(self, status, round, figures): ended.append((round, *figures))

@dataclasses.dataclass(frozen=True)
class Log(rs.loggers.Logger):
    def open(self, info): return Run()

logging.getLogger("mine").addHandler(logging.FileHandler("log"))
logging.getLogger("mine").setLevel(logging.INFO)
tune = {"trials": 3, "over": ["local.optimizer.lr"]}
found = run("a", tune=tune, loggers=[Log()])
assert found == run("b", concurrent=1, tune=tune), found[1]
assert ended.count((9, "learning_curve")) == 4, ended
assert "logged" in open("log").read()
"""
STAYS = """
seen = []
def act(scale, round):
    if round == 7:
        while os.getpid() != PROCESS and not all(os.path.isdir(f"a/a-{seed}/checkpoints") for seed in (0, 1)):
            time.sleep(0.1)  # until both workers have stored some rounds
        seen.append(scale)

losses, said = run("a", checkpoint_every=2)
assert "changes seen" in said, said
assert seen == [1, 1, 0.5, 0.5], seen
assert losses == run("b", concurrent=1)[0]

held = threading.Lock()
def act(scale, round):
    assert os.getpid() == PROCESS, held

class Brittle:
    def __reduce__(self): return int, ("no number",)

expected = run(None, concurrent=1)[0]
for held, words in ((held, "cannot be pickled"), (Brittle(), "cannot load"), (None, "fails in other")):
    losses, said = run(words)
    assert losses == expected and words in said, said
"""


def test_a_notebook_uses_workers_and_shows_their_prints(tmp_path):
    with contextlib.closing(Kernel()) as kernel:
        outputs = kernel.run(f"import os; os.chdir({str(tmp_path)!r})\n{PROGRAM}{LEAVES}")
    assert not [content["evalue"] for kind, content in outputs if kind == "error"]
    assert str(outputs).count("printed on a worker") > 4


def test_a_script_without_a_main_guard_uses_workers_and_gets_back_the_jobs_that_need_it(tmp_path):
    (tmp_path / "script.py").write_text(PROGRAM + STAYS)
    variables = os.environ | {"PYTHONPATH": f"{Path(__file__).parents[2]}:{os.environ['PYTHONPATH']}"}
    command = [sys.executable, "script.py"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]


@pytest.mark.usefixtures("blank_figures", "earlier_patches_ignored")
def test_a_job_that_proves_slow_moves_to_workers_and_changes_no_bit(monkeypatch, tmp_path):
    moved = note_calls_on_two_virtual_cores(monkeypatch)
    quick = study(tmp_path / "a")
    assert not moved
    pretend_that_the_next_job_proves_slow(monkeypatch)
    require_same(study(tmp_path / "b"), quick)
    assert moved
