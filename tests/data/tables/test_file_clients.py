"""A folder with a file for each client gives what one table with a column of clients gives."""

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._experiment.experiment_file import read_file
from raysim._tools.new_experiment.proposing import propose

SIZES = [40, 60, 100]
WARDS = ["north", "south", "west"]


def rows(size):
    random = np.random.default_rng(size)
    return pd.DataFrame({"pulse": random.normal(size=size).round(3), "target": random.integers(2, size=size)})


def write(folder, files, **more):
    for i, (file, size) in enumerate(zip(files, SIZES, strict=True)):
        path, frame = folder / file, rows(size).assign(**{name: make(i, size) for name, make in more.items()})
        path.parent.mkdir(parents=True, exist_ok=True)
        save = {".xlsx": frame.to_excel, ".parquet": frame.to_parquet}.get(path.suffix, frame.to_csv)
        save(path, index=False)


def proposed(folder, **options):
    file = folder.parent / "experiment.yaml"
    file.write_text(propose(folder, folder.parent, **options).text(file.name), encoding="utf-8")
    return read_file(file)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "names"),
    [
        ("{}.csv", WARDS),
        ("{}.csv.gz", WARDS),
        ("{}.xlsx", WARDS),
        ("{}.parquet", WARDS),
        ("{}_train.csv", WARDS),
        ("{}/train.csv", WARDS),
        ("{}/export/data.csv", WARDS),
        ("{}.csv", ["St. Ives", "Zürich [old]", "Åre"]),
        ("{}.csv", ["2", "9", "10"]),
        ("{}.csv", ["north_2024", "south_2024", "west_2024"]),
        ("{}.csv", ["hospital_1", "hospital_2", "hospital_3"]),
    ],
)
def test_each_file_is_a_client(form, names, tmp_path):
    write(tmp_path / "wards", map(form.format, names))
    (tmp_path / "wards" / "README.txt").write_text("Three wards.")
    data = proposed(tmp_path / "wards").data.load()
    joined = pd.concat(rows(size).assign(ward=name) for name, size in sorted(zip(names, SIZES, strict=True)))
    wanted = rs.data.Table(joined, "target", "ward").load()
    assert list(data.owners) == names
    for part in ("x_train", "y_train", "x_test", "y_test", "groups"):
        np.testing.assert_array_equal(getattr(data, part), getattr(wanted, part))


def test_test_files_belong_to_the_clients_of_their_names(tmp_path):
    for part in ("train", "test"):
        write(
            tmp_path / "wards",
            [f"{ward}/{part}.csv" for ward in WARDS],
            pulse=lambda i, n: 100 * i + np.arange(n) / 7,
        )
    data = proposed(tmp_path / "wards").replaced({"data.standardize": "per client"}).data.load()
    assert list(data.owners) == WARDS
    np.testing.assert_array_equal(data.x_test, data.x_train)


def test_a_file_with_a_header_alone_is_no_client(tmp_path):
    write(tmp_path / "wards", [f"{ward}.csv" for ward in WARDS])
    rows(0).to_csv(tmp_path / "wards" / "east.csv", index=False)
    with pytest.warns(UserWarning, match="east.csv: it has a header, but no rows"):
        assert list(proposed(tmp_path / "wards").data.load().owners) == WARDS


def test_one_test_file_serves_all(tmp_path):
    write(tmp_path / "wards", [f"{ward}_train.csv" for ward in WARDS])
    rows(30).to_csv(tmp_path / "wards" / "test.csv", index=False)
    data = proposed(tmp_path / "wards").data.load()
    assert (np.bincount(data.groups).tolist(), len(data.y_test)) == (SIZES, 30)


@pytest.mark.parametrize("form", ["part-0000{}.csv", "sales_2024-0{}.csv", "train-0000{}-of-00003.parquet"])
def test_pieces_of_one_table_are_clients_only_on_request(form, tmp_path):
    write(tmp_path / "all", map(form.format, "123"))
    assert proposed(tmp_path / "all").data.clients is None
    assert len(proposed(tmp_path / "all", clients="file").data.load().owners) == 3


@pytest.mark.parametrize(
    ("column", "values", "clients"),
    [
        ("patient", lambda i, n: [f"p{i}-{k // 10}" for k in range(n)], "file"),
        ("hospital", lambda i, n: WARDS[i], "hospital"),
        ("store", lambda i, n: [f"s{k % 4}" for k in range(n)], "store"),
    ],
)
def test_a_column_wins_unless_it_divides_the_files_further(column, values, clients, tmp_path):
    write(tmp_path / "wards", [f"{ward}.csv" for ward in WARDS], **{column: values})
    assert proposed(tmp_path / "wards").data.clients == clients


def test_a_column_called_file_stays_a_column(tmp_path):
    write(tmp_path, [f"{ward}.csv" for ward in WARDS], file=lambda i, n: ["a", "b"] * (n // 2))
    assert list(rs.data.Table(f"{tmp_path}/*.csv", "target", "file").load().owners) == ["a", "b"]


def test_a_column_can_group_the_files(tmp_path):
    write(tmp_path, [f"{ward}.csv" for ward in WARDS], coast=lambda i, n: "ab"[i // 2])
    table = rs.data.Table(f"{tmp_path}/*.csv", "target", "file")
    assert table.by_owner("coast") == {"north": "a", "south": "a", "west": "b"}
