"""A folder with a NumPy archive for each client, in the layouts that people write."""

import numpy as np
import pytest

import raysim as rs
from tests.tools.new_experiment.proposals import proposed

X = np.random.default_rng(0).normal(size=(120, 3)).astype(np.float32)
Y = X.argmax(1)
TRAIN = {1: slice(0, 20), 2: slice(20, 50), 10: slice(50, 90)}
TEST = {1: slice(90, 100), 2: slice(100, 110), 10: slice(110, 120)}


def pair(rows, x="x", y="y"):
    return {x: X[rows], y: Y[rows]}


def each(name, parts=TRAIN, *names):
    return {name.format(client): pair(rows, *names) for client, rows in parts.items()}


def both(*names):
    return {f"{i}.npz": pair(TRAIN[i], *names[:2]) | pair(TEST[i], *names[2:]) for i in TRAIN}


def write(folder, files):
    for name, content in files.items():
        file = folder / "data" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("wb") as out:
            if isinstance(content, bytes):
                out.write(content)
            else:
                np.savez(out, **content)
    return folder / "data"


SHARED = {"test.npz": pair(slice(90, 120))}
PLAIN = each("client_{}.npz") | SHARED
LAYOUTS = {
    "one test file": PLAIN,
    "Keras": both("x_train", "y_train", "x_test", "y_test"),
    "scikit-learn": both("X_train", "y_train", "X_test", "y_test"),
    "MedMNIST": both("train_images", "train_labels", "test_images", "test_labels"),
    "unnamed arrays": each("site{}.npz", TRAIN, "arr_0", "arr_1") | SHARED,
    "folders for parts": each("train/{}.npz") | each("test/{}.npz", TEST),
    "folders for clients": each("site{}/train.npz") | each("site{}/test.npz", TEST),
    "pairs of files": each("c{}_train.npz") | each("c{}_test.npz", TEST),
    "numbered tests": each("client_{}.npz") | each("test_{}.npz", TEST),
    "devices": each("dev_{}.NPZ", TRAIN, "data", "targets") | SHARED,
    "validation": PLAIN | {"val.npz": pair(slice(5))},
    "other files": PLAIN | {"._client_1.npz": b"\0", "config.json": b"{}", "sizes.csv": b"a,n\n1,20\n2,30\n"},
}


def require_clients(folder):
    _, data, shards = proposed(folder)
    assert shards.number == 3
    np.testing.assert_array_equal(data.x_train, X[:90])
    np.testing.assert_array_equal(data.y_train, Y[:90])
    assert sorted(data.x_test.tolist()) == sorted(X[90:].tolist())


@pytest.mark.parametrize("files", LAYOUTS.values(), ids=LAYOUTS)
def test_each_file_is_a_client(files, tmp_path):
    require_clients(write(tmp_path, files))


@pytest.mark.parametrize("extra", [pair(slice(90)), pair(slice(120)), {"x": [], "y": []}])
def test_pooled_and_empty_files_are_left_out(extra, tmp_path):
    with pytest.warns(UserWarning, match=r"does not train on .*all\.npz"):
        require_clients(write(tmp_path, PLAIN | {"all.npz": extra}))


def test_without_test_files_a_fifth_of_each_client_is_held_out(tmp_path):
    data = rs.data.Npz(write(tmp_path, PLAIN) / "client_*.npz").load()
    sizes = dict(zip(data.owners, np.bincount(data.groups), strict=True))
    assert sizes == {"client_1": 16, "client_2": 24, "client_10": 32}
    assert sorted([*data.x_train.tolist(), *data.x_test.tolist()]) == sorted(X[:90].tolist())


@pytest.mark.parametrize("files", [{"train.npz": pair(slice(90))}, each("part-{}.npz")])
def test_the_files_of_one_data_set_are_not_clients(files, tmp_path):
    simulation, data, _ = proposed(write(tmp_path, files | SHARED))
    assert not isinstance(simulation.partition, rs.partitions.ByGroup)
    assert len(data.y_train) == 90


@pytest.mark.parametrize(
    ("content", "words"),
    [
        ({"x": X, "y": Y[1:]}, "a row for each example"),
        ({"x": X[:, :2], "y": Y}, r"inputs \[n, 2\]"),
        ({"x": X, "y": Y * 1.0}, "float targets"),
        ({"x": (X > 0).astype(np.uint8), "y": Y}, "uint8 inputs"),
        ({"x": X, "y": Y.astype(str)}, "to numbers"),
        ({"data": {"x": X, "y": Y}}, "as two arrays"),
        ({"x_train": X, "x_test": X, "y_test": Y}, "as two arrays"),
        (b"PK", "not an .npz archive"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_faulty_file_is_named(content, words, tmp_path):
    with pytest.raises(rs.DataError, match=rf"^\S*client_2\.npz .*{words}"):
        proposed(write(tmp_path, PLAIN | {"client_2.npz": content}))


@pytest.mark.slow
def test_a_study_runs_on_a_folder_and_notices_a_changed_client(tmp_path):
    simulation = proposed(write(tmp_path, PLAIN))[0].replaced(rounds=1)
    rs.Study("s", {"a": simulation}).run(tmp_path / "s")
    write(tmp_path, {"client_1.npz": pair(slice(15))})
    with pytest.raises(rs.ConfigError, match="data"):
        rs.Study("s", {"a": simulation}).run(tmp_path / "s")
