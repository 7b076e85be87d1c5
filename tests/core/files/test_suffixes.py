"""The letter case of a file's suffix does not matter."""

import json

import numpy as np
import pytest

import raysim as rs
from raysim._experiment.migrations.data_readers import may_have_read_otherwise
from tests.data.tables.patient_tables import patients
from tests.tools.new_experiment.proposals import proposed


def tables(suffix, method, names=("north", "south", "west")):
    def write(folder):
        for seed, name in enumerate(names):
            file = folder / f"{name}{suffix}"
            file.parent.mkdir(exist_ok=True)
            getattr(patients(seed), method)(file, index=False)
        (folder / "README.md").write_text("Three sites.")
        return lambda: proposed(folder)[1]

    return write


def leaf(folder):
    rng = np.random.default_rng(0)
    for part in ("train", "test"):
        (folder / part).mkdir()
        for user in "ab":
            examples = {"x": rng.random((4, 3)).tolist(), "y": [0, 1, 0, 1]}
            content = {"users": [user], "num_samples": [4], "user_data": {user: examples}}
            (folder / part / f"{user}.json").write_text(json.dumps(content))
    return lambda: proposed(folder)[1]


def tokens(folder):
    for i in range(3):
        np.save(folder / f"{i}.npy", np.random.default_rng(i).integers(50, size=801, dtype=np.uint16))
    return rs.data.Corpus(str(folder), 50, length=8, test_tokens=80).load


def on_disk(folder):
    for i, array in enumerate([np.eye(4, dtype=np.float32), np.arange(4)] * 2):
        np.save(folder / f"{i}.npy", array)
    return lambda: rs.data.OnDisk(*map(str, sorted(folder.iterdir()))).load()


WRITERS = {
    "CSV": tables(".csv", "to_csv"),
    "compressed": tables(".csv.gz", "to_csv"),
    "Parquet": tables(".parquet", "to_parquet"),
    "partitioned": tables(".parquet", "to_parquet", ["store=1/a", "store=2/a"]),
    "LEAF": leaf,
    "tokens": tokens,
    "on disk": on_disk,
}


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, 2], ids=["all", "some"])
@pytest.mark.parametrize("write", WRITERS.values(), ids=WRITERS)
def test_upper_case_gives_the_same_data(write, step, tmp_path):
    folder = tmp_path / "data"
    folder.mkdir()
    load = write(folder)
    expected = np.array(load().x_train[:])
    for file in sorted(folder.rglob("*.*"))[::step]:
        stem, _, suffixes = file.name.partition(".")
        file.rename(file.with_name(f"{stem}.{suffixes.upper()}"))
    np.testing.assert_array_equal(load().x_train[:], expected)


def test_a_pattern_warns_of_the_files_that_it_misses(tmp_path):
    for seed, name in enumerate(["a.csv", "b.CSV"]):
        patients(seed).to_csv(tmp_path / name, index=False)
    with pytest.warns(UserWarning, match=r"does not match .*b\.CSV") as caught:
        rs.data.Table(tmp_path / "*.csv", "label").load()
    advised = str(caught[0].message).split()[-1].rstrip(".")
    assert rs.data.Table(tmp_path / advised, "label").load().notes["rows"]["read"] == 200


def test_earlier_runs_count_as_misread_only_if_they_skipped_a_file(tmp_path):
    data = rs.data.Table(tmp_path, "label")
    (tmp_path / "a.parquet").touch()
    assert not may_have_read_otherwise(data, 7)
    (tmp_path / "b.PARQUET").touch()
    assert may_have_read_otherwise(data, 7)
    assert not may_have_read_otherwise(data, 8)
