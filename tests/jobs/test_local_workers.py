"""Jobs in several processes of this machine: when they have them, their numbers, and how they end."""

import os
import signal
import subprocess
import sys
import time
import warnings
from unittest import mock

import pytest
import ray
import threadpoolctl
import torch

import raysim as rs
from raysim._clients.hardware import memory_estimate, threads
from raysim._coordinator.worker_group import HostLost
from raysim._jobs import hardware_choice, local_time_and_memory, local_worker_pool, worker_pool
from raysim._jobs.event_reporting import job_reporting_context
from raysim._jobs.hardware_choice import JobWorkload, choose_hardware
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.runner import PoolRunner
from tests.jobs.late_workers import require_same, tuned
from tests.support.processes import alive, family, until
from tests.tuning.parts import refused, tiny

LONG = tiny(rounds=100_000)


@pytest.fixture
def four_cores(monkeypatch, earlier_patches_ignored):
    for module in (hardware_choice, threads):  # a function would count as a patch, and keep jobs here
        monkeypatch.setattr(module, "usable_cores", mock.Mock(return_value=4))


def processes(sim=LONG, stacks=6, **fields):
    return choose_hardware(JobWorkload(sim.placement, iter([[sim]] * stacks), stacks, **fields)).most


def test_cores_runs_memory_and_the_user_limit_the_processes(four_cores, monkeypatch):
    monkeypatch.setattr(memory_estimate, "physical", lambda: 1e11)
    assert [processes(), processes(stacks=3), processes(concurrent=2)] == [4, 3, 2]
    monkeypatch.setattr(memory_estimate, "physical", lambda: 2e9)
    assert processes() == 2


@pytest.mark.parametrize(
    "fields",
    [
        {"sim": tiny()},
        {"sim": LONG.replaced({"placement.threads": 2})},
        {"sim": LONG.replaced({"execution.form": "fastest"})},
        {"sim": LONG.replaced(data=rs.data.MNIST(root="nowhere"))},
        {"stacks": 1},
        {"concurrent": 1},
        {"route": "process"},
        {"writes_to_url": True},
    ],
)
def test_other_jobs_stay_in_this_process(fields, four_cores):
    assert processes(**fields) == 0


@pytest.mark.slow
def test_processes_change_no_bit(four_cores, monkeypatch, tmp_path):
    monkeypatch.setattr(local_time_and_memory, "WORTH", 0)
    alone, sizes, close = tuned(tmp_path / "a", concurrent=1), [], worker_pool.Pool.close
    monkeypatch.setattr(worker_pool.Pool, "close", lambda it: (sizes.append(len(it._processes)), close(it)))
    require_same(tuned(tmp_path / "b", concurrent=2), alone)
    assert sizes == [2]
    assert not list(tmp_path.rglob("learning_curve.png"))


@pytest.mark.slow
def test_the_pool_survives_its_calls_and_leaves_no_process(four_cores, monkeypatch):
    monkeypatch.setattr(worker_pool, "RETRIES", 1)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    lines = []
    runner = PoolRunner(rs.Placement(), Hardware(most=2, is_local=True))
    with job_reporting_context("sweep", "", tell=lines.append), runner.active():
        pids = set()
        until(lambda: pids.update(runner.each(lambda _: runner.call(os.getpid), range(6))) or len(pids) == 2)
        libraries = runner.call(threadpoolctl.threadpool_info)
        assert {each["num_threads"] for each in libraries if "numpy" in each["filepath"]} <= {1}
        assert runner.call(lambda: (torch.get_num_threads() > 1, ray.is_initialized())) == (True, False)
        with pytest.raises(ZeroDivisionError):
            runner.call(lambda: 1 / 0)
        with pytest.warns(UserWarning, match="there"):
            runner.call(lambda: warnings.warn("there", stacklevel=1))
        with pytest.raises(HostLost, match="died 2 times"):
            runner.call(lambda: os._exit(1))
        pids.add(runner.call(os.getpid))
    assert not any(map(alive, pids))
    assert len(lines) == 1


def test_processes_that_cannot_start_end_the_job(monkeypatch):
    monkeypatch.setattr(local_worker_pool, "_PROGRAM", "")
    runner = PoolRunner(rs.Placement(), Hardware(most=2, is_local=True))
    with refused("cannot start.*concurrent"), runner.active():
        runner.each(lambda _: runner.call(time.time), range(9))


STUDY = """
data: Digits
partition: {name: IID, clients: 4}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 8}
rounds: 10000000
evaluate_every: 100
study: {seeds: 1, variants: {a: {}, b: {rule: "mine:Mine"}}}
"""


@pytest.mark.slow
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
