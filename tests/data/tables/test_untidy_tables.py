"""Untidy files give the same arrays as clean ones, or an error or warning that names the cause."""

import csv
import os
import subprocess
import sys
import zipfile

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from tests.data.tables.sales_data import sales

PARTS = ("x_train", "y_train", "x_test", "y_test", "groups")


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def load(path="t.csv", **fields):
    return rs.data.Table(path, **({"y": "churned", "clients": "store"} | fields)).load()


def assert_same(one, other):
    for part in PARTS:
        np.testing.assert_array_equal(getattr(one, part), getattr(other, part), err_msg=part)
    assert one.owners == other.owners
    assert one.notes["y"]["classes"] == other.notes["y"]["classes"]


def csv_text(frame, **options):
    return frame.to_csv(index=False, **options)


def with_changed(frame, column, change):
    return frame.assign(**{column: [change(i, value) for i, value in enumerate(frame[column])]})


UNTIDY = {
    "all cells quoted": lambda f: csv_text(f, quoting=csv.QUOTE_ALL),
    "a title and an empty line": lambda f: "Sales of 2024\n\n" + csv_text(f),
    "a title as wide as the table": lambda f: "Sales of 2024,,,,,\n,,,,,\n" + csv_text(f),
    "names of groups above columns": lambda f: ",money,,,,\n" + csv_text(f),
    "Excel's separator": lambda f: "sep=;\n" + csv_text(f, sep=";"),
    "Excel's comma": lambda f: "sep=,\n" + csv_text(f),
    "spaces after separators": lambda f: csv_text(f).replace(",", ", "),
    "a separator at the end of lines": lambda f: csv_text(f).replace("\n", ",\n"),
    "rows of separators": lambda f: csv_text(f) + ",,,,,\n,,,,,\n",
    "a line of spaces": lambda f: csv_text(f).replace("\n", "\n   \n", 3),
    "spaces at the end of labels": lambda f: csv_text(
        with_changed(f, "churned", lambda i, v: v + " " * (i % 3))
    ),
    "hard spaces before clients": lambda f: csv_text(
        with_changed(f, "store", lambda i, v: "\u00a0" * (i % 2) + v)
    ),
    "padding of fixed width": lambda f: csv_text(with_changed(f, "plan", lambda i, v: v + "\0" * (i % 2))),
    "a byte order mark": lambda f: "\ufeff" + csv_text(f),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", UNTIDY)
def test_untidy_files_give_the_arrays_of_clean_ones(name):
    frame = sales()
    with open("t.csv", "w", newline="") as file:
        file.write(UNTIDY[name](frame))
    assert_same(load(), load(frame))


def test_composed_and_decomposed_accents_are_one_client():
    frame = sales()
    frame["store"] = frame["store"].replace("s03", "Köln")
    mixed = with_changed(frame, "store", lambda i, v: v.replace("ö", "o\u0308") if i % 2 else v)
    assert_same(load(mixed), load(frame))
    assert load(mixed).notes["clients"]["one word"] == {"Köln": ["Ko\u0308ln", "Köln"]}


def test_warning_of_words_that_differ_in_letter_case():
    frame = with_changed(sales(), "churned", lambda i, v: v.title() if i % 5 else v)
    with pytest.warns(UserWarning, match="'churned'.*'No' and 'no'"):
        assert load(frame).outputs == 4
    with pytest.warns(UserWarning, match="'plan'.*'ｂａｓｉｃ'"):
        load(with_changed(sales(), "plan", lambda i, v: "ｂａｓｉｃ" if v == "basic" and i % 2 else v))


@pytest.mark.slow
@pytest.mark.parametrize("column", ["store", "spent", "visits", "plan", "churned"])
@pytest.mark.parametrize("quoting", [csv.QUOTE_ALL, csv.QUOTE_MINIMAL])
def test_empty_cells_are_missing_also_in_quotes(column, quoting):
    frame = sales().astype(object)
    frame.loc[5, column] = None
    frame.to_csv("t.csv", index=False, quoting=quoting)
    with pytest.raises(rs.DataError, match=f"line 7, column '{column}'"):
        load()
    data = load(missing="drop")
    assert data.notes["missing values"] == {column: 1}
    assert len(data.x_train) + len(data.x_test) == len(frame) - 1
    blank = frame.assign(store=frame["store"].fillna(" "), plan=frame["plan"].fillna(""))
    if column in ("store", "plan"):
        with pytest.raises(rs.DataError, match=f"row 5, column '{column}'"):
            load(blank)


@pytest.mark.filterwarnings("ignore:.*47 of 400 rows are left out")
def test_clients_called_na():
    frame = sales()
    frame["store"] = frame["store"].replace("s03", "NA")
    frame.to_csv("t.csv", index=False)
    with pytest.raises(rs.DataError, match=r"column 'store': .*missing_words=\[\]"):
        load()
    with pytest.warns(UserWarning, match="'store'.*'NA'.*missing_words"):
        assert "NA" not in load(missing="drop").owners
    assert_same(load(missing_words=[]), load(frame))
    assert_same(load(missing_words=[], missing="drop"), load(frame))
    frame.to_csv(
        "t.csv", index=False, quoting=csv.QUOTE_NONNUMERIC
    )  # R quotes words, but not NA for missing values
    assert_same(load(), load(frame))


def test_missing_words():
    frame = sales().astype(object)
    frame.loc[3, "spent"], frame.loc[9, "plan"] = "?", "?"
    frame.to_csv("t.csv", index=False)
    with pytest.raises(rs.DataError, match=r"'\?'.*missing_words"):
        load()
    assert load(missing_words=["?"], missing="mean").notes["missing values"] == {"spent": 1, "plan": 1}


def test_partitioned_parquet_has_the_columns_that_folders_name():
    frame = sales().assign(year=lambda f: 2020 + f["visits"] % 3)
    frame.to_parquet("sales", partition_cols=["store", "year"])
    in_order = frame.sort_values(["store", "year"], kind="stable")
    in_order = in_order[["spent", "visits", "member", "plan", "churned", "store", "year"]]
    assert_same(load("sales"), load(in_order))
    assert_same(load("sales/*/*/*.parquet"), load(in_order.drop(columns="year")))
    assert_same(
        load("sales", clients="year", features=["store"]), load(in_order, clients="year", features=["store"])
    )


def test_packed_files():
    frame = sales()
    frame.to_csv("t.csv", index=False)
    with zipfile.ZipFile("t.csv.zip", "w") as archive:
        archive.write("t.csv")
    assert_same(load("t.csv.zip"), load(frame))
    with zipfile.ZipFile("t.csv.zip", "a") as archive:
        archive.write("t.csv", "other.csv")
    with pytest.raises(rs.DataError, match="2 files"):
        load("t.csv.zip")


def test_decimal_commas():
    frame = sales()
    frame.to_csv("t.csv", index=False, decimal=",", quoting=csv.QUOTE_ALL)
    assert_same(load(decimal=","), load(frame))


def test_warning_of_points_that_may_separate_thousands():
    frame = pd.DataFrame({"area": np.arange(40) * 1.5, "price": np.arange(40) * 5001 + 100_000})
    frame.assign(price=frame["price"].map(lambda v: f"{v:,}".replace(",", "."))).to_csv("t.csv", index=False)
    with pytest.warns(UserWarning, match="'price'.*'100.000'"):
        load(y="price", clients=None)


@pytest.mark.parametrize("word", ["Total", None])
def test_a_row_of_totals_is_refused(word):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"city": ["a", "b"] * 20, "area": rng.random(40).round(2), "price": rng.random(40)})
    total = pd.DataFrame([{"city": word, "area": frame["area"].sum(), "price": frame["price"].sum()}])
    pd.concat([frame, total]).to_csv("t.csv", index=False)
    with pytest.raises(rs.DataError, match="line 42, "):
        load(y="price", clients=None, missing="mean")
    with pytest.raises(rs.DataError, match="sums of the rows"):
        load(y="price", clients=None)


def test_names_of_columns_with_spaces_and_capitals():
    frame = sales()
    spaced = frame.rename(columns={"churned": "churned ", "store": " store", "plan": "plan\u00a0"})
    assert_same(load(spaced), load(frame))
    assert_same(load(spaced, categories=["plan"]), load(frame))
    assert_same(load(spaced, y="churned "), load(frame))
    assert_same(load(frame.rename(columns=str.upper)), load(frame))
    with pytest.raises(rs.DataError, match="no column 'Spent'"):
        load(frame, features=["spent", "Spent"])


def test_errors_name_rows_of_filtered_frames_by_label():
    frame = sales()[::2]
    frame.loc[8, "spent"] = np.nan
    with pytest.raises(rs.DataError, match="row 8, column 'spent'"):
        load(frame)


@pytest.mark.slow
def test_a_file_without_rows_does_not_crash_the_process():
    with open("t.csv", "w") as file:
        file.write("store,churned")
    code = (
        "import raysim as rs\nfor _ in range(20):\n"
        " try: rs.data.Table('t.csv', y='churned').load()\n except rs.DataError as error: print(error)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, env=os.environ, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("no rows") == 20


def test_named_index_levels_can_be_clients_and_targets():
    frame = sales()
    assert_same(load(frame.set_index("store")), load(frame))
    assert load(frame.set_index("store"), clients=None).x_train.shape[1] == 6  # the index is not a feature
    assert_same(load(frame.set_index(["store", "churned"])), load(frame))


def test_clients_numbered_as_integers_and_as_floats_are_the_same():
    frame = sales()
    frame["store"] = frame["store"].str[1:].astype(int)
    frame[:200].to_csv("1.csv", index=False)
    frame[200:].astype({"store": float}).to_csv("2.csv", index=False)  # as pandas has a column with a gap
    assert_same(load("*.csv"), load(frame))
