"""The machines that a job starts through Ray's autoscaler, and the share of their time that they work.

``pytest -s -m slow --all-cases tests/cluster/test_money.py`` prints the figures. GPUs are the simulated ones.
"""

import subprocess

import numpy as np
import pytest
import torch
import yaml

from tests.cluster.fake_cloud import STORE, FakeCloud, node_type
from tests.cluster.work import LR, RAYSIM
from tests.support import fake_cuda

pytestmark = [
    pytest.mark.slow,
    pytest.mark.slow,
    pytest.mark.exhaustive,
    pytest.mark.timeout(1200),
    pytest.mark.usefixtures("own_network"),
]

BASE = {
    "data": "Digits",
    "partition": {"name": "IID", "clients": 8},
    "model": "Linear",
    "local": {"optimizer": {"name": "SGD", "lr": 0.1}, "steps": 2, "batch_size": 128},
    "execution": {"form": "stacked", "block": 2},
    "rounds": 1,
}
RULES = {name: {"rule": f"tests.cluster.sleepy:{name}"} for name in ("Averaging", "FedProx", "Scaffold")}
RULES["FedProx"]["rule"] = {"name": "tests.cluster.sleepy:FedProx", "mu": 0.1}
PROBE = {"values": [4, 16], "over": [LR], "trials": 7, "seeds": 2, "budget": {"rounds": 1}}
JOBS = {
    "compare": {"study": {"variants": RULES, "seeds": 3, "tune": {"trials": 10}}},
    "regimes": {"regimes": PROBE} | RULES["Averaging"],
}
MACHINES = "import ray; ray.init(); print('said:', len(ray.nodes()) - 1)"  # those that have ended too


def run_job(command, tree, home, monkeypatch, gpus=0, started=0):
    """Return what the command says, and how many machines the cloud has had."""
    if gpus and not torch.__version__.startswith("2.13.0+cpu"):
        pytest.skip("needs the simulated GPU")
    for name, value in fake_cuda.environment().items() if gpus else ():
        monkeypatch.setenv(name, value)
    resources = {"CPU": 4 if gpus else 1, "GPU": gpus, "object_store_memory": STORE}
    (home / "job.yaml").write_text(yaml.safe_dump(BASE | tree, sort_keys=False))
    with FakeCloud(
        home, 24150, {"worker": node_type(0, 4, min_workers=started, resources=resources)}
    ) as there:
        while started and there.run(MACHINES) < started:
            pass
        words = [RAYSIM, command, "job.yaml", "placement.address=auto", "--folder", f"file://{home}/runs"]
        head = {name: value for name, value in there.env.items() if name != fake_cuda.GPUS}
        done = subprocess.run(words, env=head, cwd=home, capture_output=True, text=True, timeout=900)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr, there.run(MACHINES)


@pytest.mark.parametrize("actors", [0, 4])
@pytest.mark.parametrize(("command", "least"), [("compare", 0.85), ("regimes", 0.6)])
def test_four_workers_are_busy(command, least, actors, home, monkeypatch):
    monkeypatch.setenv("RAYSIM_TEST_SLEEP", "10")
    placement = {"placement": {"actors": actors, "gpus_per_actor": 0.25}} if actors else {}
    _, machines = run_job(command, JOBS[command] | placement, home, monkeypatch, gpus=int(actors > 0))
    begin, end, pid = np.loadtxt(home / "mark").T
    share = (end - begin).sum() / (4 * (end.max() - begin.min()))
    print(
        f"\n{command}, {actors} actors: {len(pid)} runs, {len(set(pid))} processes, {machines} machines, {share:.0%}"
    )
    # Sixteen actors on simulated GPUs take seconds of two cores to prepare each run, which counts as idle.
    assert share >= least * (0.8 if actors else 1)


LARGE = {"model": {"name": "MLP", "hidden": [512, 512]}, "execution": {}}
STUDY = {"variants": {"it": {}}, "seeds": 4}


@pytest.mark.parametrize(
    ("command", "tree", "machines", "said"),
    [
        ("compare", {"study": STUDY | {"tune": {"trials": 4}}}, 1, "on 1 GPU,"),
        ("sweep", {"sweep": {"over": {LR: [0.1, 0.2]}, "seeds": 4, "chunk": 1}}, 1, "on 1 GPU,"),
        ("regimes", {"regimes": PROBE | {"values": [120, 128]}}, 1, "on 1 GPU,"),
        (
            "sweep",
            {"sweep": {"over": {LR: [0.1, 0.2]}, "seeds": 4, "gpus": 1, "concurrent": 2}},
            2,
            "up to 2 GPUs",
        ),
    ],
)
def test_a_job_starts_no_more_gpu_machines_than_it_says(command, tree, machines, said, home, monkeypatch):
    lines, had = run_job(command, LARGE | tree, home, monkeypatch, gpus=1, started=1)
    assert said in lines
    assert had == machines
