"""Everything that takes a lock works on a disk without locks, or names that as the cause."""

import contextlib
import errno
import fcntl
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import raysim as rs
from raysim._core.files.locks import lock_file
from raysim._tools.web.queue.run_queue import RunQueue
from raysim.data.common.npy_cache import FOLDER, PlainCopy
from tests.support.experiments import digits


def remove_locks(monkeypatch, code=errno.ENOSYS):
    def refuse(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "flock", refuse)


@pytest.mark.parametrize("code", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP, 524])
def test_a_held_lock_differs_from_a_disk_without_locks(code, tmp_path, monkeypatch):
    with open(tmp_path / "lock", "w") as first, open(tmp_path / "lock", "w") as second:
        assert lock_file(first.fileno(), wait=True)
        with pytest.raises(BlockingIOError):
            lock_file(second.fileno(), wait=False)
        remove_locks(monkeypatch, code)
        assert not lock_file(second.fileno(), wait=False)


@pytest.mark.slow
def test_a_sweep_warns_and_has_the_same_results(tmp_path, monkeypatch, blank_figures):
    sweep = lambda name: rs.tuning.sweep(
        digits(rounds=1), {"local.optimizer.lr": [0.01, 0.1]}, folder=tmp_path / name
    )
    locked = sweep("locked")
    remove_locks(monkeypatch)
    with pytest.warns(UserWarning, match="no file locks"):
        unlocked = sweep("unlocked")
    assert unlocked.curves()["loss"].equals(locked.curves()["loss"])


def test_two_copies_of_data_at_once_do_not_share_a_file(tmp_path, monkeypatch):
    x = np.arange(600.0).reshape(100, 6)
    np.save(tmp_path / "x.npy", x)
    monkeypatch.setenv(FOLDER, str(tmp_path / "copies"))
    remove_locks(monkeypatch)
    both, replace = threading.Barrier(2, timeout=30), type(tmp_path).replace

    def replace_together(part, file):
        both.wait()
        return replace(part, file)

    monkeypatch.setattr(type(tmp_path), "replace", replace_together)
    with ThreadPoolExecutor(2) as pool:
        copies = [pool.submit(PlainCopy(str(tmp_path / "x.npy"))) for _ in range(2)]
    assert all(np.array_equal(np.load(copy.result()), x) for copy in copies)
    assert not list(tmp_path.rglob("*.part"))


def test_the_page_says_why_it_starts_no_run(tmp_path, monkeypatch):
    remove_locks(monkeypatch)
    with (
        contextlib.closing(RunQueue(tmp_path)) as queue,
        pytest.raises(rs.ConfigError, match="no file locks"),
    ):
        queue.add("", {"path": "a", "name": "a", "cores": 1, "threads": None})
