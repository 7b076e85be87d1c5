"""Large arrays travel between the processes of a machine as places in a file."""

import contextlib
import os
import pickle
import resource
import tempfile

import numpy as np
import pytest
import torch

from raysim._core.files.memory_mapped_pickling import SharedArrayFile, mapped_array_location

pytestmark = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
X = np.arange(300_000.0).reshape(600, 500)


@pytest.fixture
def shared(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with contextlib.closing(SharedArrayFile()) as arrays:
        yield arrays


@pytest.mark.parametrize("array", [X, X.T, X[::-2], X.astype(">i4"), X > 7])
def test_an_array_is_written_once_and_changes_stay_private(shared, array, tmp_path):
    pickled = shared.dumps(array)
    assert len(pickled) < 1000
    pickle.loads(pickled)[:] = 0
    loaded = pickle.loads(shared.dumps(array))
    assert shared.size == array.nbytes
    assert not list(tmp_path.iterdir())
    shared.close()
    np.testing.assert_array_equal(loaded, array, strict=True)


def test_tensors_keep_their_kind_and_their_common_memory(shared):
    whole = torch.nn.Parameter(torch.tensor(X).bfloat16())
    loaded, column = pickle.loads(shared.dumps([whole, whole.data[:, 3]]))
    assert shared.size == whole.nbytes
    assert type(loaded) is torch.nn.Parameter
    assert torch.equal(loaded, whole)
    column.zero_()
    assert not loaded[:, 3].any()


def test_a_copy_adds_to_the_same_file(shared):
    first = shared.dumps(X)
    second = pickle.loads(pickle.dumps(shared)).dumps(-X)
    assert shared.size >= 2 * X.nbytes
    assert np.array_equal(pickle.loads(first), -pickle.loads(second))


def test_only_the_same_numbers_have_the_same_place(shared):
    first, again, other = (pickle.loads(shared.dumps(array)) for array in (X, X, -X))
    assert mapped_array_location(first) == mapped_array_location(again)
    assert len(set(map(mapped_array_location, (first, other, first[1:], first[:-1], first.T)))) == 5
    assert mapped_array_location(first.copy()) is None


def test_without_room_the_pickle_holds_the_array(shared):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (X.nbytes // 2, limits[1]))
    try:
        pickled = shared.dumps(X)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert shared.size == 0
    assert np.array_equal(pickle.loads(pickled), X)
