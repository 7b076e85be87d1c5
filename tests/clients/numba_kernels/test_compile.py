"""The processes of a machine compile each loop once, and none waits for a lock that it cannot get."""

import re
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

TRAIN = """
import raysim as rs
rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.Dirichlet(clients=8, alpha=1.0),
    model=rs.models.MLP(hidden=(8,)),
    local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8),
    execution=rs.Execution(form="fused"),
    rounds=1,
).run(folder=None)
"""
READ = """
import numpy as np
from raysim._clients.numba_kernels.read_file_rows import read_rows
read_rows(0, 0, 4, np.arange(0), 0, 4)
"""
WITH_FLOCK = """
import errno, fcntl, signal
real = fcntl.flock
def flock(*arguments):
    {}
fcntl.flock = flock
"""


@pytest.fixture(autouse=True)
def cold_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    monkeypatch.setenv("NUMBA_DEBUG_CACHE", "1")


def start(program):
    return subprocess.Popen([sys.executable, "-uc", program], stdout=subprocess.PIPE, text=True)


def cache_files(*processes):
    """Return the files of machine code that the processes have saved, and those that they have loaded."""
    output = "".join(process.communicate()[0] for process in processes)
    assert not any(process.returncode for process in processes)
    return [sorted(re.findall(f"data {verb} (.*)", output)) for verb in ("saved to", "loaded from")]


def test_each_loop_of_a_run_is_compiled_by_one_process_and_loaded_by_the_other():
    saved, loaded = cache_files(start(TRAIN), start(TRAIN))
    assert len(set(saved)) == len(saved) > 3
    assert loaded == saved


def test_a_waiting_process_takes_over_from_a_killed_one():
    with start(WITH_FLOCK.format("real(*arguments); print('locked'); signal.pause()") + READ) as first:
        try:
            assert "locked\n" in first.stdout
            second = start(WITH_FLOCK.format("print('waiting'); real(*arguments)") + READ)
            assert "waiting\n" in second.stdout
        finally:
            first.kill()
    saved, _ = cache_files(second)
    assert len(saved) == 1


def test_a_disk_without_locks_still_caches():
    program = WITH_FLOCK.format("raise OSError(errno.ENOSYS, 'no locks')") + READ
    saved, _ = cache_files(start(program))
    assert len(saved) == 1
    assert cache_files(start(program)) == [[], saved]
