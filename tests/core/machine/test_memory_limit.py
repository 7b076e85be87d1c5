"""A job's memory limit, from the files of control groups as Linux lays them out, and from Slurm's variables."""

import math

import pytest

import raysim as rs
from raysim._actors.cluster import start_local_ray
from raysim._clients.hardware import memory_estimate
from raysim._core.machine import memory_limit

GIB = 1 << 30
JOB = "system.slice/slurmstepd.scope/job_7"


@pytest.mark.parametrize(
    ("member", "files", "variables", "limit"),
    [
        ("0::/", {"memory.max": "max"}, {}, math.inf),
        ("0::/", {"memory.max": GIB}, {}, GIB),
        (f"0::/{JOB}/step_0/task_0", {f"{JOB}/memory.max": GIB, f"{JOB}/step_0/memory.max": "max"}, {}, GIB),
        (
            "4:memory:/slurm/job_7/step_0\n3:cpu,cpuacct:/",
            {"memory/slurm/job_7/memory.limit_in_bytes": GIB},
            {},
            GIB,
        ),
        ("4:memory:/docker/abc", {"memory/memory.limit_in_bytes": GIB}, {}, GIB),
        ("", {}, {"MEM_PER_NODE": 2048}, 2 * GIB),
        ("", {}, {"MEM_PER_NODE": 0}, math.inf),
        ("", {}, {"MEM_PER_CPU": 512, "CPUS_ON_NODE": 6}, 3 * GIB),
        ("", {}, {"MEM_PER_GPU": 1024, "GPUS_ON_NODE": 2}, 2 * GIB),
        ("nonsense", {}, {"MEM_PER_NODE": "lots"}, math.inf),
    ],
)
def test_the_limit(tmp_path, monkeypatch, member, files, variables, limit):
    for name, content in {**files, "membership": member}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    monkeypatch.setattr(memory_limit, "CGROUPS", tmp_path)
    monkeypatch.setattr(memory_limit, "MEMBERSHIP", tmp_path / "membership")
    for name, value in variables.items():
        monkeypatch.setenv(f"SLURM_{name}", str(value))
    assert memory_limit.limit() == limit


def test_it_bounds_the_checks_and_the_object_store(monkeypatch):
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "1024")
    assert start_local_ray.object_store_bytes() == int(0.3 * GIB)
    with pytest.raises(rs.ConfigError, match="but this job has 1 GB"):
        memory_estimate.require_enough_memory("It", 2 * GIB, "")
