"""OnDisk: data in files of any format equal the same arrays in memory."""

import time

import numpy as np
import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet
import pytest
import zarr

import raysim as rs
from raysim._clients.datasets.file_array import FileArray
from raysim._core.interfaces import DataError, Dataset
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import ConfigError
from raysim.data.arrays import Arrays
from raysim.data.common import npy_cache
from raysim.data.common.loading import load
from raysim.data.on_disk import OnDisk

RNG = np.random.default_rng(0)
PIXELS = RNG.integers(0, 256, (700, 6, 5, 3), np.uint8)  # channels last, as image files are read
LABELS = RNG.integers(0, 4, 700)
OWNERS = RNG.integers(0, 9, 700)


@pytest.fixture(autouse=True)
def copies(tmp_path, monkeypatch):
    """Return the folder for copies."""
    monkeypatch.setenv(npy_cache.FOLDER, str(tmp_path / "copies"))
    return tmp_path / "copies"


def npy(folder, **arrays):
    for name, array in arrays.items():
        np.save(folder / f"{name}.npy", array)
    return {name: str(folder / f"{name}.npy") for name in arrays}


def zarr_group(folder, **arrays):
    group = zarr.open_group(folder / "all.zarr", mode="w")
    for name, array in arrays.items():
        group.create_array(name, shape=array.shape, chunks=(64, *array.shape[1:]), dtype=array.dtype)[:] = (
            array
        )
    return dict.fromkeys(arrays, str(folder / "all.zarr"))


def table_of(arrays):
    """Return a table with examples as nested lists."""
    columns = {}
    for name, array in arrays.items():
        column = pa.array(array.reshape(-1))
        for length in array.shape[:0:-1]:
            column = pa.FixedSizeListArray.from_arrays(column, length)
        columns[name] = column
    return pa.table(columns)


def parquet(folder, **arrays):
    pa.parquet.write_table(table_of(arrays), folder / "all.parquet", row_group_size=150)
    return dict.fromkeys(arrays, str(folder / "all.parquet"))


def arrow(folder, **arrays):
    pa.feather.write_feather(table_of(arrays), folder / "all.arrow")
    return dict.fromkeys(arrays, str(folder / "all.arrow"))


def named(paths, url=False):
    there = {name: f"file://{path}" if url else path for name, path in paths.items()}
    x, y, owner = there["pixels"], there["label"], there["owner"]
    return OnDisk(x, y, x, y, groups=owner, x="pixels", y="label", owner="owner")


@pytest.mark.slow
@pytest.mark.parametrize("url", [False, True], ids=["path", "URL"])
@pytest.mark.parametrize("write", [npy, zarr_group, parquet, arrow])
def test_all_formats_equal_arrays_in_memory(tmp_path, write, url):
    data = named(write(tmp_path, pixels=PIXELS, label=LABELS, owner=OWNERS), url)
    found, expected = data.load(), Arrays(PIXELS, LABELS, PIXELS, LABELS, OWNERS).load()
    assert isinstance(found.x_train, FileArray)
    for name in ("x_train", "y_train", "x_test", "y_test", "groups"):
        np.testing.assert_array_equal(getattr(found, name)[:], getattr(expected, name))
    notes = {**expected.notes, "usage": found.notes["usage"]}  # only readers of files count
    assert (found.outputs, found.loss, found.notes) == (expected.outputs, expected.loss, notes)


@pytest.mark.slow
@pytest.mark.parametrize(
    "x",
    [
        RNG.standard_normal((50, 4)),
        RNG.standard_normal((50, 4)).astype(np.float16),
        RNG.standard_normal((50, 6, 4)).astype(np.float32),
        RNG.integers(0, 2, (50, 4)).astype(bool),
        RNG.integers(0, 9, (50, 4)).astype(np.int16),
        np.asfortranarray(RNG.standard_normal((50, 4))),
    ],
    ids=lambda x: f"{x.dtype}{x.ndim}{'' if x.flags.c_contiguous else ' by column'}",
)
def test_mapped_arrays_equal_arrays_in_memory(tmp_path, x):
    np.save(tmp_path / "x.npy", x)
    there = np.load(tmp_path / "x.npy", mmap_mode="r")
    found, expected = (Arrays(a[9:], LABELS[:41], a[:9], LABELS[:9]).load() for a in (there, x))
    assert isinstance(found.x_train, FileArray) == x.flags.c_contiguous
    for name in ("x_train", "x_test"):
        a, b = getattr(found, name), getattr(expected, name)
        assert a.dtype == b.dtype
        np.testing.assert_array_equal(a[:], b)


@pytest.mark.slow
def test_several_columns_as_inputs(tmp_path):
    numbers = RNG.standard_normal((600, 3)).astype(np.float32)
    path = parquet(tmp_path, a=numbers[:, 0], b=numbers[:, 1], c=numbers[:, 2], label=LABELS[:600])["a"]
    single = OnDisk(path, path, path, path, x=["b"], y="label").load()
    np.testing.assert_array_equal(single.x_train[:], numbers[:, 1:2])
    found = OnDisk(path, path, path, path, x=["c", "a"], y="label").load()
    np.testing.assert_array_equal(found.x_train[:], numbers[:, [2, 0]])


@pytest.mark.slow
def test_a_table_of_many_small_rows_is_read_in_batches(tmp_path):
    """Row by row, half a million rows take 15 seconds and gigabytes of memory."""
    x, y = np.arange(1_000_000, dtype=np.float32).reshape(-1, 2), np.arange(500_000) % 3
    pa.parquet.write_table(pa.table({"a": x[:, 0], "b": x[:, 1], "y": y}), tmp_path / "all.parquet")
    file = str(tmp_path / "all.parquet")
    OnDisk(*[named_few(tmp_path)] * 4, x=("a", "b"), y="y").load()  # compiles the reader
    began = time.process_time()
    found = OnDisk(file, file, file, file, x=("a", "b"), y="y").load()
    assert time.process_time() - began < 5
    assert np.array_equal(found.x_train[[0, 255, 256, 499_999]], x[[0, 255, 256, 499_999]])
    assert np.array_equal(found.x_train[1000:9000], x[1000:9000])
    assert np.array_equal(found.y_train, y)


def named_few(folder):
    """A table of three rows."""
    pa.parquet.write_table(pa.table({"a": [0.0] * 3, "b": [1.0] * 3, "y": [0, 1, 2]}), folder / "few.parquet")
    return str(folder / "few.parquet")


@pytest.mark.slow
def test_copies_are_made_once_for_each_version_of_the_source(tmp_path, copies, monkeypatch):
    data = named(parquet(tmp_path, pixels=PIXELS, label=LABELS, owner=OWNERS))
    data.load()
    there = sorted(copies.glob("*.npy"))
    with monkeypatch.context() as patch:
        patch.setattr(npy_cache, "_open_array", None)
        data.load()
    assert sorted(copies.glob("*.npy")) == there
    named(parquet(tmp_path, pixels=PIXELS[::-1], label=LABELS, owner=OWNERS))
    np.testing.assert_array_equal(
        data.load().x_train[0], Arrays(PIXELS[::-1], LABELS, PIXELS, LABELS).load().x_train[0]
    )
    assert len(list(copies.glob("*.npy"))) == 2 * len(there)
    assert not list(copies.glob("*.part"))


@pytest.mark.slow
def test_users_data_sets_may_map_their_inputs(tmp_path):
    x = RNG.standard_normal((50, 4))
    np.save(tmp_path / "x.npy", x)

    class Mine(Arrays):
        __module__ = "mine"

        def load(self):
            there = np.load(tmp_path / "x.npy", mmap_mode="r")
            return Dataset(there, LABELS[:50], there, LABELS[:50], CrossEntropy(), 4)

    found = load(object.__new__(Mine))
    assert isinstance(found.x_train, FileArray)
    np.testing.assert_array_equal(found.x_train[:], x.astype(np.float32))


def lists(*rows):
    return pa.table({"x": pa.array(rows, pa.list_(pa.float32())), "label": [0] * len(rows)})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "x", "message"),
    [
        (lists([1.0, 2.0], [1.0, 2.0]), "", "x, label"),
        (lists([1.0, 2.0], [1.0, 2.0]), "y", "'y'.*x, label"),
        (
            lists(*[[1.0, 2.0]] * npy_cache.ROWS, [1.0]),
            "x",
            f"x has 1 values in row {npy_cache.ROWS} of",
        ),
        (lists(*[[1.0, 2.0]] * 300, [1.0]), "x", "x has 1 values in row 300 of"),
        (lists([1.0, 2.0], None), "x", r"row 1 of .*a\.parquet has no x"),
        (lists([1.0, None], [1.0, 2.0]), "x", r"row 0 of .*a\.parquet has no x"),
        (pa.table({"x": ["a", "b"]}), "x", "x holds string"),
        (lists(), "x", "no rows"),
        (lists([1.0, np.nan], [1.0, 2.0]), "x", r"OnDisk\.x_train has 1 values"),
    ],
)
def test_tables_without_valid_examples(tmp_path, copies, table, x, message):
    path = str(tmp_path / "a.parquet")
    pa.parquet.write_table(table, path)
    with pytest.raises(DataError, match=message):
        OnDisk(path, path, path, path, x=x, y="label").load()
    assert not list(copies.glob("*.part"))


def test_a_zarr_array_of_dates_is_refused(tmp_path):
    there = zarr_group(tmp_path, x=PIXELS[:9, 0, 0, 0].astype("M8[s]"))["x"]
    with pytest.raises(DataError, match=r"all\.zarr holds datetime64"):
        OnDisk(there, there, there, there).load()


def test_missing_and_invalid_files(tmp_path, monkeypatch):
    good = npy(
        tmp_path,
        x=PIXELS,
        y=LABELS,
        across=np.asfortranarray(RNG.standard_normal((5, 4))),
        days=PIXELS.astype("M8[D]"),
    )
    (tmp_path / "text.npy").write_text("no array")
    (tmp_path / "x.csv").write_text("1,2")
    for x, message in (
        (tmp_path / "none.npy", r"none\.npy"),
        (tmp_path / "none.parquet", r"none\.parquet"),
        (f"file://{tmp_path}/none.npy", r"file://\S+none\.npy"),
        (tmp_path / "text.npy", r"text\.npy"),
        (tmp_path / "x.csv", r"x\.csv .*\.npy, \.zarr"),
        (good["days"], r"days\.npy"),
        (good["across"], "ascontiguousarray"),
    ):
        with pytest.raises(DataError, match=message):
            OnDisk(x, good["y"], x, good["y"]).load()
    with pytest.raises(ConfigError, match="'nowhere'"):
        OnDisk("nowhere://x.npy", good["y"], good["x"], good["y"]).load()
    usage = type("Usage", (), {"free": 1000})
    monkeypatch.setattr("shutil.disk_usage", lambda folder: usage)
    with pytest.raises(DataError, match=npy_cache.FOLDER):
        OnDisk(f"file://{good['x']}", good["y"], good["x"], good["y"]).load()


@pytest.mark.slow
def test_files_beside_a_yaml_experiment(tmp_path, monkeypatch):
    npy(tmp_path, x=PIXELS, y=LABELS)
    sim = rs.Simulation(
        data=OnDisk("x.npy", "y.npy", "x.npy", "y.npy"),
        partition=rs.partitions.IID(clients=3),
        model=rs.models.MLP(hidden=(2,)),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1),
        rounds=1,
    )
    monkeypatch.chdir(tmp_path)
    assert rs.Simulation.from_yaml(sim.to_yaml()).data == sim.data
    assert sim.load()[0].x_train.shape == (700, 3, 6, 5)
    assert not (tmp_path / "copies").exists()
