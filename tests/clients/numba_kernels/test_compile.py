"""The processes of a machine compile each loop once, and none waits for a lock that it cannot get."""

import re
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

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


def test_of_two_processes_one_compiles_and_the_other_loads():
    saved, loaded = cache_files(start(READ), start(READ))
    assert len(saved) == 1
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
