"""Arrays that stay in their files have the same rows as arrays in memory."""

import os
import pickle
import platform
import re
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings, strategies as st

from raysim._clients.datasets import file_array
from raysim._clients.datasets.file_array import FileArray, in_pieces, memmap_as_file_array
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError

pytestmark = pytest.mark.slow

NUMBERS = np.random.default_rng(0).integers(-99, 99, (60, 4, 3))


def mapped(path, array=NUMBERS):
    np.save(path, array)
    return np.load(path, mmap_mode="r")


@pytest.fixture(scope="module")
def there(tmp_path_factory):
    """A file with those numbers."""
    return mapped(tmp_path_factory.mktemp("there") / "x.npy")


VIEWS = {
    "whole": lambda x: x,
    "from the middle": lambda x: x[17:50],
    "every third, backwards": lambda x: x[50:4:-3],
    "a part of a part": lambda x: x[5:][3:40:2],
    "one axis": lambda x: x[:, 1, 2:3],
    "other numbers": lambda x: x.view(np.int32),
}


@pytest.mark.parametrize("view", VIEWS.values(), ids=VIEWS)
def test_any_view_of_a_mapped_array_has_its_rows(there, view, monkeypatch):
    monkeypatch.setattr(file_array, "PIECE", 500)  # several pieces
    expected, found = view(NUMBERS), memmap_as_file_array(view(there))
    assert (found.shape, found.dtype, found.size) == (expected.shape, expected.dtype, expected.size)
    index = np.random.default_rng(1).integers(0, len(expected), 30)
    np.testing.assert_array_equal(found.rows(index), expected[index])
    np.testing.assert_array_equal(np.concatenate(list(in_pieces(found))), expected)
    assert (found.min(), found.max()) == (expected.min(), expected.max())
    assert (found.argmin(), found.argmax()) == (expected.argmin(), expected.argmax())


@settings(max_examples=30, deadline=None)
@given(st.data())
def test_rows_are_taken_as_from_an_array(there, data):
    order = np.array(data.draw(st.permutations(range(60))))[: data.draw(st.integers(1, 60))]
    again = np.array(data.draw(st.lists(st.integers(0, len(order) - 1), min_size=1)))
    found = (
        memmap_as_file_array(there).reordered(order).reordered(again).changed(np.negative).astype(np.float32)
    )
    expected = -NUMBERS[order][again].astype(np.float32)
    place = st.integers(-len(again), len(again) - 1)
    for key in (
        data.draw(place),
        data.draw(st.lists(place, min_size=1)),
        data.draw(st.slices(len(again))),
        np.arange(len(again)) % 2 == 0,
    ):
        np.testing.assert_array_equal(found[key], expected[key])
    assert found.nbytes == 4 * len(again)


def test_numbers_in_another_byte_order(tmp_path):
    x = memmap_as_file_array(mapped(tmp_path / "x.npy", NUMBERS.astype(">f8"))).astype(np.float32)
    np.testing.assert_array_equal(x[:], NUMBERS.astype(np.float32))


def test_reading_the_whole_file_is_refused(there):
    x = memmap_as_file_array(there)
    for careless in (np.asarray, np.mean, lambda x: x * np.ones(1)):
        with pytest.raises(ConfigError, match=r"x\.npy .*memory.*x_train\[:100\]"):
            careless(x)
    with pytest.raises(ConfigError, match="whole examples"):
        x[:, 0]
    with pytest.raises(ConfigError, match="whole examples"):
        x[0, 1]
    with pytest.raises(IndexError, match="one beyond them"):
        x[-len(x) - 1]


def test_arrays_without_a_file_stay_in_memory(there, tmp_path):
    changed_here = np.load(there.filename, mmap_mode="c")
    gone = mapped(tmp_path / "gone.npy")
    Path(gone.filename).unlink()
    replaced = mapped(tmp_path / "x.npy")
    mapped(tmp_path / "new.npy", NUMBERS + 1)
    (tmp_path / "new.npy").rename(tmp_path / "x.npy")
    columns_apart = there[:, ::2]
    for array in (NUMBERS, [[1.0]], changed_here, gone, replaced, columns_apart, there[:0], there + 1):
        assert memmap_as_file_array(array) is None


def test_changes_of_a_mapped_array_are_written_to_the_file(tmp_path):
    x = np.lib.format.open_memmap(tmp_path / "x.npy", "w+", np.float32, (9, 2))
    x[:] = 7
    np.testing.assert_array_equal(pickle.loads(pickle.dumps(memmap_as_file_array(x)))[:], x)


def test_another_process_opens_the_file_itself(tmp_path):
    order = np.random.default_rng(0).permutation(60)
    here = memmap_as_file_array(mapped(tmp_path / "x.npy")).reordered(order)
    sent = pickle.dumps(here)
    np.testing.assert_array_equal(pickle.loads(sent)[:], NUMBERS[order])
    assert pickle.loads(sent).digest() == here.digest()
    where = re.escape(f"{tmp_path}/x.npy on {platform.node()}")
    mapped(tmp_path / "x.npy", NUMBERS + 1)
    with pytest.raises(DataError, match=f"{where} differs"):
        pickle.loads(sent)[0]
    mapped(tmp_path / "x.npy", NUMBERS[:9])
    with pytest.raises(DataError, match=f"{where} cannot be read"):
        pickle.loads(sent)[0]
    (tmp_path / "x.npy").unlink()
    with pytest.raises(DataError, match=f"No file at {where}.*URL"):
        pickle.loads(sent)[0]


def test_digests_depend_on_bytes_order_and_changes(there, tmp_path):
    x, other = memmap_as_file_array(there), NUMBERS.copy()
    other[33, 0, 0] += 1
    versions = [
        x,
        x.reordered(np.arange(60)[::-1]),
        x.reordered(np.arange(59)),
        x.changed(np.negative),
        memmap_as_file_array(mapped(tmp_path / "other.npy", other)),
    ]
    assert len({version.digest() for version in versions}) == len(versions)
    assert memmap_as_file_array(mapped(tmp_path / "same.npy")).digest() == x.digest()


def test_a_file_that_becomes_shorter_is_refused(tmp_path):
    x = memmap_as_file_array(mapped(tmp_path / "x.npy"))
    os.truncate(tmp_path / "x.npy", 4000)
    with pytest.raises(DataError, match=r"x\.npy on .* become shorter"):
        x.rows(np.array([0, 59]))


def test_values_of_the_whole_file_are_cached(there, monkeypatch):
    x = memmap_as_file_array(there)
    expected = x.digest(), x.max()
    monkeypatch.setattr(FileArray, "rows", lambda self, index, out=None: NUMBERS[index])
    monkeypatch.setattr(file_array, "in_pieces", None)
    assert (x.digest(), x.astype(np.int64).max()) == expected


def test_extremes_of_changed_rows(there):
    x = memmap_as_file_array(there)
    assert x.changed(np.negative).max() == -x.min() != x.max()
