"""Every kind of work against every trouble of a cluster, by the user's commands.

The cluster is Ray's autoscaler with the head and the node types of cluster/aws.yaml. Each cell must end with the result
of one healthy machine, or be refused before anything trains. ``pytest --all-cases`` runs the whole table.
"""

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from raysim._experiment.storage import checkpoint, file_io
from tests.cluster.fake_cloud import FakeCloud, aws_types, lose, pids_of, raylet_of
from tests.cluster.work import HALF, WORK, Work, held
from tests.support.processes import alive, family, kill, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network"),
]

ROOT = Path(__file__).parents[2]
LIMIT = 500  # seconds for a command
NODE = aws_types()["cpu-spot"]["resources"]["CPU"]
ON_ONE_WORKER = ("run",)  # their coordinator trains, and writes their folder


@contextlib.contextmanager
def cloud(home, started=0):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAYSIM_TEST_WIRE", str(home))
        with FakeCloud(home, 24150, aws_types(started), "tests.cluster.provider.Steered") as there:
            yield there


def on(there, work, *overrides):
    if work.name in ON_ONE_WORKER:
        work.folder = f"file://{work.project}/results"
    return work.started(there.env, f"placement.address={there.address}", *overrides)


def arm(home, work):
    (home / "armed").write_text(str({"actors": HALF // 2, "pbt": HALF - 4}.get(work.name, HALF)))


def no_workers_yet(work, home):
    with cloud(home) as there, on(there, work) as command:
        assert command.wait(LIMIT) == 0
    work.require_healthy_result()


def own_disks(work, home):
    """Workers have neither the data nor the folder."""
    (home / "disk").write_text(str(work.project))
    with cloud(home) as there, work.started(there.env, f"placement.address={there.address}") as command:
        assert command.wait(LIMIT) == (2 if work.name in ON_ONE_WORKER else 0)
    if work.name in ON_ONE_WORKER:
        assert "give the folder as a URL" in work.said
        assert not list(work.project.rglob("metrics.jsonl"))
    else:
        work.require_healthy_result()


def node_replaced(work, home):
    arm(home, work)
    if work.name not in ON_ONE_WORKER:
        (home / "disk").write_text(str(work.project))
    with cloud(home) as there, on(there, work) as command:
        lose(raylet_of(held(home, command)))
        assert command.wait(LIMIT) == 0
    require_continued(work)


def node_lost_for_good(work, home):
    arm(home, work)
    apart = [f"placement.cpus_per_actor={NODE}", "placement.wait=2"] if work.name == "actors" else []
    with cloud(home, started=2) as there, on(there, work, *apart) as command:
        worker = held(home, command)
        (home / "sold_out").touch()
        lose(raylet_of(worker))
        assert command.wait(LIMIT) == 0
    assert not apart or "continues on 1 of 2 actors" in work.said
    require_continued(work)


def require_continued(work):
    if work.command == "run":
        assert "Continuing after round 10" in work.said
    elif work.command == "sweep" and work.name != "stacks":
        assert "continues from its checkpoint" in work.said
    work.require_healthy_result()


def own_fault(work, home):
    (home / "faulty").touch()
    with cloud(home) as there, on(there, work) as command:
        assert command.wait(LIMIT) == 1
    assert "a fault of its own" in work.said
    assert "continues from" not in work.said
    if work.name == "pbt":  # others may be given the faulty step size
        assert "Incomplete" in work.said
    elif work.command == "sweep":
        assert len(set((home / "faulty").read_text().split())) == 1
        assert "no result for 1 of 3 runs (1 failed)" in work.said
        work.require_healthy_result(failed=[0.1])
    elif work.command == "run":
        assert status(work.folder)["status"] == "failed"


def sigterm_on_cluster(work, home):
    """A cluster that others have started dies at once. The last checkpoint stands, and the same command continues."""
    arm(home, work)
    with cloud(home) as there, on(there, work) as command:
        held(home, command)
        for pid in dict.fromkeys([command.pid, *(pid for top in pids_of(home) for pid in family(top))]):
            kill(pid, signal.SIGTERM)
        (home / "held").unlink()
        with contextlib.suppress(subprocess.TimeoutExpired):
            command.wait(30)  # then Slurm and Kubernetes kill
    require_true_status(work, 10)
    with cloud(home) as there, on(there, work) as command:
        assert command.wait(LIMIT) == 0
    work.require_healthy_result()


def sigterm_on_one_machine(work, home):
    """A Ray that raysim has started outlasts the signal, so no round is lost."""
    arm(home, work)
    env = os.environ | {"RAYSIM_TEST_WIRE": str(home), "PYTHONPATH": f"{ROOT}:{os.environ['PYTHONPATH']}"}
    with work.started(env) as command:
        held(home, command)
        everyone = family(command.pid)
        for pid in everyone:
            kill(pid, signal.SIGTERM)
        time.sleep(1)
        (home / "held").unlink()
        assert command.wait(60) == 130
    until(lambda: not any(map(alive, everyone)), 30)
    require_true_status(work, 12)
    with work.started(env) as command:
        assert command.wait(LIMIT) == 0
    work.require_healthy_result()


def status(folder):
    return json.loads(file_io.text(folder, "run.json"))


def require_true_status(work, least):
    """A study's runs train side by side, so only one of them is sure to have reached the tripwire."""
    if work.command not in ("run", "compare"):
        return
    folders = [file.parent for file in (work.project / "results").rglob("run.json")]
    for folder in folders:
        assert status(folder)["status"] in ("stopped", "finished")
        assert status(folder)["round"] == (checkpoint.last_round(folder) or 0)
    assert max(status(folder)["round"] for folder in folders) >= least


TROUBLES = {
    no_workers_yet: ["median"],
    own_disks: ["study"],
    node_replaced: ["asha"],
    node_lost_for_good: ["actors"],
    own_fault: ["pbt"],
    sigterm_on_cluster: ["run"],
    sigterm_on_one_machine: ["regimes", "grid"],
}
"""With the cells that always run: each trouble, each command and each scheduler at least once."""


@pytest.mark.parametrize(
    ("trouble", "name"),
    [
        pytest.param(trouble, name, marks=() if name in always else pytest.mark.exhaustive)
        for trouble, always in TROUBLES.items()
        for name in WORK
    ],
)
def test_work_ends_as_on_one_healthy_machine(trouble, name, home, tmp_path):
    trouble(Work(name, tmp_path / "project"), home)


@pytest.mark.exhaustive
def test_an_actor_joins_again_when_a_node_comes_late(home, tmp_path):
    work = Work("actors", tmp_path / "project", rounds=400, checkpoint_every=100, evaluate_every=50)
    arm(home, work)
    with (
        cloud(home, started=2) as there,
        on(there, work, f"placement.cpus_per_actor={NODE}", "placement.wait=2") as command,
    ):
        lost = held(home, command)
        (home / "sold_out").touch()
        lose(raylet_of(lost))
        (home / "held").unlink()
        until(lambda: "continues on 1 of 2 actors" in work.said)
        (home / "armed").write_text("0")
        survivor = held(home, command)
        (home / "sold_out").unlink()
        while held(home, command) == survivor:  # step by step, until another process trains
            time.sleep(0.5)
            (home / "next").write_text("0")
            (home / "held").unlink()
            (home / "next").rename(home / "armed")
        (home / "held").unlink()
        assert command.wait(LIMIT) == 0
    work.require_healthy_result()
