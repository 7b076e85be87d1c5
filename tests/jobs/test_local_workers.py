"""Jobs in several processes of this machine: when they have them, their numbers, and how they end."""

import os
import signal
import subprocess
import sys
import time
import warnings

import pytest
import ray
import threadpoolctl
import torch

import raysim as rs
from raysim._clients.hardware import threads
from raysim._coordinator.worker_group import HostLost
from tests.jobs import machines
from tests.jobs.late_workers import require_same, tuned
from tests.jobs.machines import count_local_workers, job_on_workers
from tests.support.processes import alive, family, until
from tests.tuning.parts import refused, tiny

pytestmark = pytest.mark.slow

LONG = tiny(rounds=100_000)


@pytest.fixture
def four_cores(monkeypatch, earlier_patches_ignored):
    machines.pretend_cores(monkeypatch, 4)


def test_cores_runs_memory_and_the_user_limit_the_processes(four_cores, monkeypatch):
    machines.pretend_memory(monkeypatch, 1e11)
    assert [count_local_workers(LONG, **job) for job in ({}, {"runs": 3}, {"concurrent": 2})] == [4, 3, 2]
    machines.pretend_memory(monkeypatch, 2e9)
    assert count_local_workers(LONG) == 2


@pytest.mark.parametrize(
    "fields",
    [
        {"sim": tiny()},
        {"sim": LONG.replaced({"placement.threads": 2})},
        {"sim": LONG.replaced({"execution.form": "fastest"})},
        {"sim": LONG.replaced(data=rs.data.MNIST(root="nowhere"))},
        {"runs": 1},
        {"concurrent": 1},
        {"must_stay": True},
        {"writes_to_url": True},
    ],
)
def test_other_jobs_stay_in_this_process(fields, four_cores):
    assert count_local_workers(**{"sim": LONG} | fields) == 0


def test_processes_change_no_bit(monkeypatch, tmp_path, earlier_patches_ignored):
    machines.force_local_workers(monkeypatch, cores=4)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "signal.py").write_text("raise SystemExit(1)")  # workers must not import from here
    alone, sizes = tuned(tmp_path / "a", concurrent=1), machines.note_workers_at_the_end(monkeypatch)
    require_same(tuned(tmp_path / "b", concurrent=2), alone)
    assert sizes == [2]
    assert not list(tmp_path.rglob("learning_curve.png"))


def test_the_pool_survives_its_calls_and_leaves_no_process(four_cores, monkeypatch):
    machines.retry_lost_calls_once(monkeypatch)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    with job_on_workers(2) as job:
        pids = set()
        until(lambda: pids.update(job.each(lambda _: job.call(os.getpid), range(6))) or len(pids) == 2)
        libraries = job.call(threadpoolctl.threadpool_info)
        assert {each["num_threads"] for each in libraries if "numpy" in each["filepath"]} <= {1}
        assert job.call(lambda: (torch.get_num_threads() > 1, ray.is_initialized())) == (True, False)
        with pytest.raises(ZeroDivisionError):
            job.call(lambda: 1 / 0)
        with pytest.warns(UserWarning, match="there"):
            job.call(lambda: warnings.warn("there", stacklevel=1))
        with pytest.raises(HostLost, match="died 2 times"):
            job.call(lambda: os._exit(1))
        pids.add(job.call(os.getpid))
    assert not any(map(alive, pids))
    assert len(job.lines) == 1


def test_processes_that_cannot_start_end_the_job(monkeypatch):
    machines.break_local_workers(monkeypatch)
    with refused("cannot start.*concurrent"), job_on_workers(2) as job:
        job.each(lambda _: job.call(time.time), range(9))


STUDY = """
data: Digits
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 10000000
evaluate_every: 100
study: {seeds: 1, variants: {a: {}, b: {rule: "mine:Mine"}}}
"""


@pytest.mark.skipif(threads.cores() < 2, reason="needs two cores")
@pytest.mark.parametrize("is_killed", [False, True])
def test_no_process_outlives_a_command_with_own_code(is_killed, tmp_path):
    (tmp_path / "s.yaml").write_text(STUDY)
    (tmp_path / "mine.py").write_text("import raysim as rs\nclass Mine(rs.rules.Averaging): pass\n")
    command = [sys.executable, "-m", "raysim", "compare", "s.yaml", "--folder", "out"]
    variables = os.environ | {"OMP_NUM_THREADS": "2"}
    with subprocess.Popen(command, cwd=tmp_path, env=variables, start_new_session=True) as job:
        try:
            begun = lambda: sum(file.read_text().count("\n") > 1 for file in tmp_path.rglob("metrics.jsonl"))
            until(lambda: job.poll() is not None or begun() == 2, 200)
            pids = family(job.pid)
            assert len(pids) >= 3
            job.kill() if is_killed else os.killpg(job.pid, signal.SIGTERM)
            until(lambda: not any(map(alive, pids)), 100)
        finally:
            job.kill()
    if not is_killed:
        assert [rs.Result.read(tmp_path / "out" / name).status for name in ("a-0", "b-0")] == ["stopped"] * 2
