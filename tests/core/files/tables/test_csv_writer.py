"""No table that raysim writes has a formula, and no name of a column clashes with a prediction's."""

import csv
import io
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import raysim as rs
from raysim._core.files.tables import csv_writer
from raysim.data.tables import append_predictions, exported_script

ROOT = Path(__file__).parents[4]
MARKED = [
    "=1+1",
    "=low",
    "+A1",
    "-2+3",
    "@SUM(A1)",
    " =1",
    "\t=1",
    "＝1",
    "-inf",
    "-1_0",
    "-E1",
    "--1",
    "'=1",
    "''-1",
]
PLAIN = [
    "-1",
    "+1",
    "-1.5e-3",
    "-,5",
    "-1.234,5",
    "-5 %",
    "-$5",
    "-",
    "+",
    "a=b",
    "'tis",
    "a\n=1",
    "a\r=1",
    'a",=1',
]
MARK = r"^'(?='*\s*[-=+@＝＋－＠])"


def cells(text):
    return list(csv.reader(io.StringIO(text, newline="")))


@pytest.mark.parametrize("kind", [object, "string", "category", pd.ArrowDtype(pa.string())], ids=str)
def test_formulas_are_marked_and_the_manual_gives_the_exact_text(kind):
    table = pd.DataFrame({"=a": pd.Series([*MARKED, *PLAIN, None], dtype=kind), "n": -0.5})
    texts, numbers = zip(*cells(csv_writer.write_csv(table)), strict=True)
    assert texts == ("'=a", *(f"'{text}" for text in MARKED), *PLAIN, "")
    assert set(numbers) == {"n", "-0.5"}
    assert [re.sub(MARK, "", text) for text in texts[1:-1]] == MARKED + PLAIN == list(table["=a"][:-1])
    assert MARK in (ROOT / "docs/models.md").read_text("utf-8")


@pytest.mark.slow
def test_nothing_else_writes_tables():
    writers = (
        r"\.to_(csv|excel|clipboard)\b|csv\.(writer|write_csv)|(Dict|CSV|Excel)Writer|savetxt|text/(csv|tab)"
    )
    patterns = ("raysim/**/*.py", "tuning/**/*.py", "raysim/_tools/web/assets/*.js")
    texts = {file: file.read_text("utf-8") for pattern in patterns for file in ROOT.glob(pattern)}
    found = {file.relative_to(ROOT).as_posix() for file, text in texts.items() if re.search(writers, text)}
    reader = "raysim/_core/files/tables/column_type_inference.py"  # hands cells to pyarrow, in memory
    # This looks for such names in the user's code.
    found.remove("raysim/_core/user_code/variable_snapshot.py")
    assert found == {
        reader,
        "raysim/_core/files/tables/csv_writer.py",
        "raysim/_tools/web/assets/save.js",
    }
    for name in ("FORMULA", "NUMBER"):
        assert (
            f"const {name} = /{getattr(csv_writer, name).pattern}/;"
            in texts[ROOT / "raysim/_tools/web/assets/save.js"]
        )


@pytest.mark.slow
def test_an_exported_model_takes_any_names_and_labels(tmp_path, capsys):
    names = [
        "probabilities",
        "probabilities_",
        "predicted y",
        "predicted y, probability",
        "/0",
        "//constant 0",
    ]
    rows = pd.DataFrame(np.random.default_rng(0).normal(size=(40, 6)).round(2), columns=names)
    rows["y"] = np.where(rows["predicted y"] > 0, "=high", "-low")
    file = tmp_path / "rows.csv"
    rows.to_csv(file, index=False)
    local = rs.Local(rs.optimizers.SGD(0.5), steps=5)
    data = rs.data.Table(str(file), y="y")
    result = rs.Simulation(
        data=data, partition=rs.partitions.IID(2), model=rs.models.Linear(), local=local, rounds=1
    ).run(None)
    result.save(tmp_path / "model")  # which runs the copy of the script
    capsys.readouterr()
    with pytest.warns(UserWarning, match="formula"):
        exported_script.main([file], tmp_path / "model")
    printed = pd.read_csv(io.StringIO(capsys.readouterr().out))
    assert list(printed["predicted y"]) == [f"'{label}" for label in result.predict(rows)["predicted y"]]
    assert list(printed["predicted y_"]) == list(rows["predicted y"])


def test_predictions_overwrite_no_column():
    rows = pd.DataFrame({"predicted y": [1], "predicted y_": [2]})
    found = append_predictions.with_predictions(rows, np.array([3]), {"column": "y"})
    assert list(found.iloc[0].items()) == [("predicted y__", 1), ("predicted y_", 2), ("predicted y", 3)]
