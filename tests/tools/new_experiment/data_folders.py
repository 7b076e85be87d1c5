"""Writes data, and calls ``raysim new`` on them."""

import json
from pathlib import Path

import numpy as np
import pandas as pd
from sklearn.datasets import dump_svmlight_file

from raysim._experiment.experiment_file import read_file
from tests.support.commands import call

RANDOM = np.random.default_rng(0)
ROWS = pd.DataFrame(RANDOM.normal(size=(40, 3)).round(2), columns=[*"abc"]).assign(label=[1, 0] * 20)
PROSE = "".join(
    f"In {1900 + i}, {'long, ' * (i % 3)}long ago{' and far' * (i % 4)} it rained.\n" for i in range(99)
)


def new(*arguments):
    Path("new.yaml").unlink(missing_ok=True)
    assert call("new", *arguments, "--out", "new.yaml") == 0
    return read_file(Path("new.yaml")).replaced(rounds=1)


def bare(frame, name=None, **options):
    return frame.to_csv(name, index=False, header=False, **options)


def nested(frame, name):
    rows = ({"x": {"a": a, "rest": [b, c]}, "label": y} for a, b, c, y in frame.itertuples(index=False))
    Path(name).write_text("\n".join(map(json.dumps, rows)))


def sparse_arff(frame, name):
    header = "".join(f"@attribute {column} real\n" for column in "abc") + "@attribute label {0,1}\n"
    rows = (",".join(f"{i} {v}" for i, v in enumerate(row) if v) for row in frame.itertuples(index=False))
    Path(name).write_text(f"@relation r\n{header}@data\n" + "".join(f"{{{row}}}\n" for row in rows))


def libsvm(frame, name):
    dump_svmlight_file(
        frame[[*"abc"]].to_numpy(copy=True), frame.label.to_numpy(copy=True), name, zero_based=False
    )


BACKENDS = {
    "a.csv": (bare, "commas, without a header"),
    "mark.csv": (lambda f, n: bare(f, n, encoding="utf-8-sig"), "without a header"),
    "ends.csv": (lambda f, n: bare(f.assign(end=""), n), "without a header"),
    "title.csv": (lambda f, n: Path(n).write_text("Measured in May\n" + bare(f)), "from line 2 on"),
    "wide title.csv": (lambda f, n: Path(n).write_text("In May,,,\n" + bare(f)), "from line 2 on"),
    "german.csv": (lambda f, n: bare(f, n, sep=";", decimal=","), "semicolons"),
    "german.txt": (lambda f, n: bare(f, n, sep=" ", decimal=","), "spaces"),
    "first.data.gz": (lambda f, n: bare(f[["label", *"abc"]], n), "without a header"),
    "a.xlsx": (lambda f, n: f.to_excel(n, index=False, header=False), "workbook, without a header"),
    "numpy.txt": (lambda f, n: np.savetxt(n, f), "spaces, without a header"),
    "named.txt": (lambda f, n: np.savetxt(n, f, "%8.2f", header="a b c label"), "label (by its name)"),
    "records.txt": (lambda f, n: f.to_json(n, orient="records"), "JSON"),
    "schema.json": (lambda f, n: f.to_json(n, orient="table"), "under 'data'"),
    "values.json": (lambda f, n: f.to_json(n, orient="values"), "JSON, without a header"),
    "nested.jsonl": (nested, "x.a, x.rest.0, x.rest.1"),
    "weka.txt": (sparse_arff, "ARFF"),
    "a1a": (libsvm, "libsvm"),
}


def write_leaf(folder, x, y):
    users = {name: {"x": [x] * len(y), "y": y} for name in ("ann", "bob")}
    for part in ("train", "test"):
        Path(folder, part).mkdir(parents=True)
        Path(folder, part, "a.json").write_text(json.dumps({"users": [*users], "user_data": users}))
