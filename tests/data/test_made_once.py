"""A job reads large data once, and its workers share them in each order."""

import copy
import os
import warnings

import numpy as np
import pytest
from numpy.lib.npyio import NpzFile

import raysim as rs
from raysim._core.files import job_input_cache
from raysim.data.common import job_data_cache
from tests.actors.snapshot.input_experiments import experiment

pytestmark = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
X = np.random.default_rng(0).random((1100, 1024), "f")
ARRAYS = {"x_train": X, "y_train": np.arange(1100) % 2, "x_test": X[:4] / 2, "y_test": np.arange(4) % 2}


@pytest.fixture
def file(tmp_path):
    np.savez(tmp_path / "rows.npz", **ARRAYS)
    return tmp_path / "rows.npz"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["file", "arrays", "function", "no room"])
def test_workers_share_one_copy_for_each_seed(kind, file, monkeypatch):
    own = {"arrays": rs.data.Arrays(**ARRAYS), "function": lambda: ARRAYS}
    sims = [experiment(own.get(kind) or rs.data.Npz(str(file)), seed=seed) for seed in (0, 1)]
    expected = [sim.load()[0] for sim in sims]
    if kind == "no room":
        monkeypatch.setattr(job_data_cache, "MEMORY_SHARE", 0)
    with job_input_cache.cache_job_inputs() as kept:
        for sim, data in zip(sims * 2, expected * 2, strict=True):
            job_input_cache.CURRENT.set(copy.deepcopy(kept))  # as a worker gets it
            found = sim.load()[0]
            assert np.array_equal(found.x_train, data.x_train)
            assert np.array_equal(found.y_train, data.y_train)
            found.x_train[:] = 0
            file.unlink(missing_ok=True)
        assert kept.arrays.size == {"file": 3, "no room": 0}.get(kind, 2) * X.nbytes


def test_each_caller_hears_the_warnings():
    with job_input_cache.cache_job_inputs():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            job_input_cache.compute_once_per_job("a", lambda: warnings.warn("odd rows", stacklevel=1))
        with pytest.warns(UserWarning, match="odd rows"):
            job_input_cache.compute_once_per_job("a", pytest.fail)


def test_an_entry_is_written_whole_and_only_once():
    with job_input_cache.cache_job_inputs() as kept:
        assert not kept.write("a", X, room=X.nbytes // 2)
        assert not kept.write("a", lambda: "cannot be pickled")
        assert kept.read("a") is None
        assert not list(kept.folder.iterdir())
        assert [kept.write("a", value) for value in ("first", "second")] == [True, False]
        assert kept.read("a") == "first"


def test_copies_of_data_sets_share_their_room(monkeypatch):
    monkeypatch.setattr(job_input_cache, "LARGEST", 3 * X[:100].nbytes // 2)
    rows = [X[:100].copy(), X[100:200].copy()]
    y = ARRAYS["y_train"]
    copied, left_out = (experiment(rs.data.Arrays(x, y[:100], X[:4] / 2, y[:4])) for x in rows)
    with job_input_cache.cache_job_inputs():
        first = copied.load()[0].x_train.copy()
        left_out.load()
        for x in rows:
            x += 1
        assert np.array_equal(copied.load()[0].x_train, first)
        with pytest.raises(rs.DataError, match="changed after the job began"):
            left_out.load()


@pytest.mark.slow
def test_a_study_reads_once_to_run_and_once_to_be_read(file, tmp_path, monkeypatch, blank_figures):
    """It counts arrays, since the archive is also opened for its list of contents."""
    names = []
    read = NpzFile.__getitem__
    monkeypatch.setattr(NpzFile, "__getitem__", lambda file, name: names.append(name) or read(file, name))
    study = rs.Study("s", {"a": experiment(rs.data.Npz(str(file)))}, seeds=3)
    for call in (study.run, study.read):
        names.clear()
        call(tmp_path / "s")
        assert sorted(names) == sorted(ARRAYS)
