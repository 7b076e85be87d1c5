"""Runs in other processes: killed with SIGKILL, or begun by a script and resumed where it is imported."""

import json
import signal
import subprocess
import sys

import pytest

import raysim as rs
from tests.coordinator.run_folder.runs import KEPT, refused
from tests.support.experiments import digits, same

pytestmark = pytest.mark.slow
FORK_SERVER = """
import json, os, runpy, sys, traceback
import raysim as rs
from tests.support.experiments import digits
digits(rounds=1).run(None)  # imports what a run needs
rs.Result.save_figures = lambda self: []
for line in sys.stdin:
    folder, sys.argv = json.loads(line)
    pid = os.fork()
    if pid == 0:
        os.dup2(2, 1)
        os.chdir(folder)
        try:
            runpy.run_path(sys.argv[0], run_name="__main__")
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
"""


@pytest.fixture(scope="module")
def run_script(pytestconfig):
    """Runs a script in its folder, in a process that is forked after the slow imports; returns the exit code."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", FORK_SERVER], cwd=pytestconfig.rootpath, **pipes) as server:

        def run(file, *arguments):
            print(json.dumps([str(file.parent), [str(file), *arguments]]), file=server.stdin, flush=True)
            return int(server.stdout.readline())

        yield run


# ---- kill -9 ---------------------------------------------------------------------------------------------------------

GOSSIP = {"rule": rs.rules.Gossip(topology=rs.topologies.Ring(), period=3), "cohort": None}
SCAFFOLD = {
    "rule": rs.rules.Scaffold(),
    "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.05), steps=3, batch_size=8),
}
FLEET = rs.Devices(
    speed=rs.devices.LogNormal(), jitter=rs.devices.LogNormal(sigma=0.2), dropout=0.1, up=1e6, latency=0.3
)
LATE = {"devices": FLEET, "waiting": rs.devices.FirstOf(count=5), "cohort": 8}
BUFFERED = {
    "devices": FLEET,
    "rule": rs.rules.FedBuff(buffer=3),
    "uplink": [rs.compressors.Feedback(compressor=rs.compressors.TopK(fraction=0.1))],
}
KILLED = """
import os, signal, sys
import raysim as rs

def kill(event):
    if event.kind == "metrics" and event.round == int(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGKILL)

rs.run("experiment.yaml", "run", on_event=kill)
"""


@pytest.mark.parametrize(
    ("after", "fields"),
    [(0, {}), (1, {}), (3, {}), (3, GOSSIP), (4, SCAFFOLD), (3, LATE), (5, BUFFERED)],
)
def test_kill_nine_and_resume_ends_in_the_same_bits(tmp_path, run_script, after, fields):
    """The process is killed as soon as metrics of round ``after`` are on the disk."""
    sim = digits(**{"rounds": 7, "local": KEPT, "checkpoint_every": 2} | fields)
    (tmp_path / "experiment.yaml").write_text(sim.to_yaml())
    folder = tmp_path / "run"
    (tmp_path / "start.py").write_text(KILLED)
    assert run_script(tmp_path / "start.py", str(after)) == -signal.SIGKILL
    assert json.loads((folder / "run.json").read_text())["status"] == "running"
    assert same(sim.run(None), rs.resume(folder))


# ---- a script is __main__ in one process and has another name in the next --------------------------------------------

SCRIPT = """
from dataclasses import dataclass
import sys
import raysim as rs
from raysim._exchange.rule import Rule
from torch import nn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(64, 10)

    def forward(self, x):
        return helper(self.layer(x.flatten(1)))


def helper(x):
    return x.relu()


def loss(out, y):
    return nn.functional.cross_entropy(out, y, reduction="none")


@dataclass(frozen=True)
class Damped(Rule):
    share: float = 0.5

    def round(self, clients, server):
        return server.at(server.x_P + self.share * clients.mean(update, server.x_P))


def update(cohort, x_P):
    return cohort.update(x_P)


def make(rounds):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8)
    return rs.Simulation(
        data=rs.data.Digits(), partition=rs.partitions.IID(clients=4), model=Net, loss=loss, rule=Damped(),
        local=local, rounds=rounds,
    )


if __name__ == "__main__":
    if sys.argv[1] == "run":
        make(2).run("run")
    else:
        rs.resume("run", make(4))
"""


@pytest.fixture
def script(tmp_path, monkeypatch):
    """A script's name; the current folder has it."""
    name = f"script_{tmp_path.name[-1]}_{abs(hash(str(tmp_path)))}"
    (tmp_path / f"{name}.py").write_text(SCRIPT)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    yield name
    sys.modules.pop(name, None)


def test_a_run_of_a_script_resumes_where_it_is_imported_but_not_with_other_code(script, run_script, tmp_path):
    assert run_script(tmp_path / f"{script}.py", "run") == 0
    module = __import__(script)
    assert rs.Result.read("run", module.make(2)).status == "finished"
    assert rs.resume("run", module.make(4)).totals["round"] == 4
    sys.modules.pop(script)
    (tmp_path / f"{script}.py").write_text(SCRIPT.replace("x.relu()", "2 * x.relu()"))
    module = __import__(script)
    with refused("code .*model"):
        rs.resume("run", module.make(6))
    with refused("model"):
        rs.Result.read("run", module.make(4))


def test_a_run_of_an_imported_module_resumes_as_a_script(script, run_script, tmp_path):
    __import__(script).make(2).run("run")
    assert run_script(tmp_path / f"{script}.py", "resume") == 0
    assert rs.Result.read("run", __import__(script).make(4)).totals["round"] == 4
