"""Cases of the law of advice: tables, devices and ``raysim new``."""

import re
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd

import raysim as rs
from raysim._clients.hardware import memory_estimate
from raysim._tools.new_experiment.proposing import propose
from raysim.data import Table
from raysim.data.tokenizers import Bytes
from raysim.devices.table_files import read_device_table, require_clients
from tests.core.files.tables.written_forms import workbook, zstandard
from tests.system.advice.cases import HEARD, advised, experiment, follows, said, same, settings, with_test_set
from tests.tools.new_experiment.data_folders import PROSE, new

N = 200
ROWS = pd.DataFrame({"a": np.arange(N) % 7 + 0.5, "y": ["no", "yes"] * (N // 2)})
PLAIN = Table(ROWS, "y")


def with_b(*values, first=()):
    """The rows with a column that repeats some values, after some first ones."""
    return ROWS.assign(b=[*first, *values * N][:N])


def saved(frame, name="a.csv", **options):
    frame.to_csv(name, **({"index": False} | options))
    return name


def table(frame, **fields):
    return Table(saved(frame), "y", **fields)


def new_says(path, **options):
    return said(lambda: propose(Path(path), Path(), **options))


USELESS = {
    "it identifies rows": lambda: table(with_b(*(f"w{i}" for i in range(N)))),
    "numbers the rows": lambda: table(with_b(*range(N))),
    "a different integer in every row": lambda: table(with_b(*(np.arange(N) * 7919 % 10007))),
    "like a DataFrame's index": lambda: Table(saved(ROWS, index=True), "y"),
    "Or list the other columns": lambda: table(with_b(None)),
    "is a date or time": lambda: table(with_b("2025-01-02")),
    "Or leave it out of Table.features": lambda: Table(with_b([1]), "y"),
    "neither text nor 64-bit numbers": lambda: Table(with_b(10**30), "y"),
    "Name fewer columns": lambda: table(with_b(1, None).assign(c=with_b(None, 1).b), missing="drop"),
}
for piece, make in USELESS.items():
    follows(piece)(lambda make=make: same(advised(make(), features=["a"]), PLAIN))

NAMES = {
    "add the column to Table.categories": [("1", "2", "3+"), ("1 kg", "2 kg", "3 kg")],
    "if it is not a date": [("1.1.1", "1.1.2", "1.2.1"), ("2025-01-01", "2025-01-02", "2025-01-03")],
}
for piece, columns in NAMES.items():

    @follows(piece)
    def _(columns=columns):
        for words in columns:
            same(advised(table(with_b(*words)), categories=["b"]), Table(with_b(*"pqr"), "y"))


def private(data):
    return experiment(data, uplink=[rs.privacy.GaussianMechanism(1.0)])


@follows("Or scale the column by numbers that are public")
def _():
    data = Table(with_b(1e5, 2.5e5), "b", features=["a"], target="numbers", standardize="none")
    said(private(data))
    private(replace(data, path=with_b(1.0, 2.5), standardize_y=False)).load()


@follows(
    "Give Table.test a separate table of public",
    "Set Table.standardize to 'global'",
    "Add a public or made-up row",
)
def _():
    rows = with_b("p", "q")
    said(private(PLAIN))
    said(private(Table(rows, "y", clients="b", test=rows[:4], standardize="per client")))
    said(private(Table(rows, "y", clients="b", test=rows[:1])))
    private(Table(rows, "y", clients="b", test=rows[:4])).load()


@follows("Set normalize=False in the data")
def _():
    x, y = np.arange(160, dtype=np.uint8).reshape(40, 1, 2, 2), np.arange(40) % 2
    data = rs.data.TorchDataset(list(zip(x, y, strict=True)), 0.2)
    said(private(data))
    private(replace(data, normalize=False)).load()
    private(replace(data, test=list(zip(x[:4], y[:4], strict=True)))).load()


@follows("has no value in any ")
def _():
    data = Table(with_b(np.nan), "y", test=with_b(1.5), missing="mean")
    same(advised(data, features=["a"]), replace(PLAIN, test=ROWS))


@follows("may be labels or amounts")
def _():
    data = advised(table(ROWS.assign(y=np.arange(N) * 1000)), target="numbers")
    assert np.isfinite(experiment(data).run(None).predict(ROWS)["predicted y"]).all()
    labels = advised(table(ROWS.assign(y=with_b(1.0, 2.0).b)), target="classes")
    same(labels, PLAIN)


@follows("so there is nothing to learn")
def _():
    same(advised(Table(with_b("w"), "b", features=["a"]), y="y"), PLAIN)


@follows("too many for one-hot columns")
def _():
    rows = pd.concat([ROWS] * 20).assign(b=[f"w{i % 1100}" for i in range(20 * N)])
    data = advised(Table(rows, "y", test=rows))
    model = getattr(rs.models, re.search(r"the model (\w+)", HEARD[-1])[1])
    assert len(experiment(data, model=model()).run(None).data_notes["features"][1]["categories"]) == 1100


@follows("but no feature holds words")
def _():
    same(
        advised(table(with_b(1, 2), encode="integers"), categories=["b"]),
        Table(with_b(*"pq"), "y", encode="integers"),
    )


@follows("to predict new rows", "other rows have no scale")
def _():
    data = table(with_b(*"pqr"), clients="b", standardize="per client")
    predicted = lambda data: experiment(data).run(None).predict(ROWS)
    assert len(predicted(replace(data, **settings(said(lambda: predicted(data)))[0]))) == N
    data = replace(data, **settings(said(with_test_set(data, path="a.csv")))[0])
    assert len(more(with_test_set(data, path="a.csv"))) == N


def more(simulation):
    return simulation.load()[0].test_sets["more"].x


@follows("Fill it, remove the row", "must be encoded as the training rows were")
def _():
    data = Table(with_b(1, 2), "y", test=with_b(1, 2)[1:])
    said(with_test_set(data, x=np.ones((2, 2)), y=np.arange(2)))
    file = saved(with_b(2, 1, first=[None]))
    data = replace(data, **settings(said(with_test_set(data, path=file)))[0])
    np.testing.assert_array_equal(more(with_test_set(data, path=file)), data.load().x_test)


@follows("Change Table.test")
def _():
    same(advised(table(with_b("train"), test="b", features=["a"]), test=0.2), PLAIN)


@follows("to leave such rows out", "Or leave it empty")
def _():
    said(table(with_b(1, 2, first=[1e300])))
    rows = with_b(1, 2, first=[None])
    same(advised(table(rows, test=rows[1:])), Table(rows[1:], "y", test=rows[1:]))


@follows("lacks the most: name the other", "or set Table.missing='mean'")
def _():
    data = table(with_b(1, 3, None, None), missing="drop", test=with_b(1, 3))
    same(advised(data, features=["a"]), replace(PLAIN, test=ROWS))
    assert len(advised(data).load().x_train) == N


@follows("is a name here", "If it is a name, set")
def _():
    rows = with_b("DE", "FR", "NA")
    for missing in ("refuse", "drop"):
        same(advised(table(rows, missing=missing), 0), Table(rows, "y"))
    same(advised(table(rows, missing="drop")), Table(with_b("DE", "FR", None), "y", missing="drop"))


@follows("add it to Table.missing_words")
def _():
    for separator in (",", ", ", " , "):
        data = table(with_b(1, 2, "?")[["a", "b", "y"]], missing="mean")
        Path("a.csv").write_text(Path("a.csv").read_text().replace(",", separator))
        word = re.search(r": '(.*?)' is a word", said(data))[1]
        same(advised(data, missing_words=[word]), Table(with_b(1, 2, None), "y", missing="mean"))


@follows("the only row of client", "Lower Table.min_rows")
def _():
    data = table(with_b(*"pqr", first="z"), clients="b")
    assert [*advised(data).load().owners] == [*"pqr"]
    assert [*advised(replace(data, min_rows=N), min_rows=1).load().owners] == [*"pqrz"]


@follows("Set Table.clients")
def _():
    rows = with_b(*"pq")
    said(lambda: table(rows, min_rows=2))
    said(lambda: table(rows).by_owner("y"))
    assert table(rows, min_rows=2, clients="b").by_owner("y") == {"p": "no", "q": "yes"}


@follows("Name its column in Table.text", "Table.text needs a tokenizer")
def _():
    rows = with_b("so bad", "so so")
    said(lambda: table(rows, tokenizer=Bytes()))
    for name in re.search(r"or to (\w+), (\w+) or (\w+)", said(lambda: table(rows, text="b"))).groups():
        loaded = table(rows, text="b", tokenizer=getattr(rs.data.tokenizers, name)()).load()
        assert len(np.unique(loaded.x_train, axis=0)) == 2


@follows("If that is a file")
def _():
    same(advised(table(ROWS, test=saved(ROWS[:9], "a.test"))), replace(PLAIN, test=ROWS[:9]))


@follows("is in both Table.path and Table.test")
def _():
    same(advised(table(ROWS, test="a.csv")), PLAIN)


@follows("for decimal commas, or")
def _():
    file = saved(with_b("1,250", "2,500").drop(columns="a"), sep=";")
    same(advised(Table(file, "y")), Table(with_b(1.25, 2.5), "y", features=["b"]))


@follows("Leave Table.separator out")
def _():
    for separator in ",|\t":
        data = Table(saved(ROWS, sep=separator), "y", separator=";")
        written = re.search(r"separator='(.*?)'", said(data))[1]
        same(replace(data, separator=written.encode().decode("unicode_escape")), PLAIN)
        same(Table("a.csv", "y"), PLAIN)


@follows("Or set Table.encoding")
def _():
    rows = with_b("Москва", "Казань")
    for wrong in ("utf-8", "utf-32"):
        data = Table(saved(rows, encoding="cp1251"), "y", encoding=wrong)
        same(advised(data, encoding="cp1251"), Table(rows, "y"))
    assert "Table." not in new_says("a.csv")


@follows("ename it to end in")
def _():
    contents = [Path(saved(ROWS, f"a.csv.{ending}")).read_bytes() for ending in ("gz", "bz2", "xz", "zip")]
    wrong = [("b.csv", content) for content in (*contents, zstandard(ROWS)[1], ROWS.to_parquet())]
    wrong += [(name, Path(saved(ROWS)).read_bytes()) for name in ("b.parquet", "b.xlsx")]
    for name, content in wrong:
        Path(name).write_bytes(content)
        ending = re.search(r"end in ([.\w]*\w)", said(Table(name, "y")))[1]
        same(Table(Path(name).replace(f"c{ending}"), "y"), PLAIN)


@follows("Write one object in each line")
def _():
    Path("a.jsonl").write_text("1\n2\n")
    orient, lines = settings(said(Table("a.jsonl", "y")))
    ROWS.to_json("a.jsonl", **orient, **lines)
    same(Table("a.jsonl", "y"), PLAIN)


@follows("Or name it in Table.sheet")
def _():
    Path("a.xlsx").write_bytes(workbook(lambda rows: {"few": rows[:9], "all": rows})(ROWS)[1])
    same(advised(Table("a.xlsx", "y"), sheet="all"), PLAIN)


@follows("For other files write a pattern")
def _():
    Path("parts").mkdir()
    saved(ROWS, "parts/a.csv")
    same(Table(re.search(r"such as '(.*)'", said(Table("parts", "y")))[1], "y"), PLAIN)


@follows("or use these names")
def _():
    data = Table(saved(ROWS, header=False), "y")
    same(replace(data, y=re.findall(r"column \d", said(data))[-1]), PLAIN)


@follows("write clients='device'", "can be selected with clients=")
def _():
    for names in (("7", "x"), ("17", "4")):
        file = saved(pd.DataFrame({"client": names, "up": 1}), f"{names[0]}.csv")
        (fields,) = settings(
            said(lambda file=file: require_clients(file, read_device_table(file).written_device_ids_n, 2))
        )
        file = saved(pd.DataFrame({fields["clients"]: names, "up": 1}), f"new{file}")
        said(rs.devices.Column(file, "up").names)
        assert tuple(rs.devices.Column(file, "up", **fields).names()) == names


@follows("Or choose another with --target", "The last is also", "or leave these options out")
def _():
    file = saved(ROWS.assign(target=1)[["target", "a", "y"]])
    new_says(file)
    new_says(file, target="y", encoder="any")
    option = re.search(r"also (\S+) (\S+)\.", new_says(file, target="0")).groups()
    same(new(file, *option).data, PLAIN)


@follows("has no columns. Leave out --target")
def _():
    Path("a.txt").write_text(PROSE)
    new_says("a.txt", target="y")
    assert new("a.txt", "--clients", "3").load()[1].number == 3


@follows("if it is a table, give")
def _():
    rows = with_b("red", "green", "blue")[["b", "y"]]
    HEARD.append(dict(propose(Path(saved(rows, "a.txt", sep=" ")), Path()).chosen)["check"])
    same(new("a.txt", *re.search(r"give (\S+) (\S+)", HEARD[-1]).groups()).data, Table(rows, "y"))


@follows("it is an input")
def _():
    file = saved(with_b(*"pqr").drop(columns="a").rename(columns={"b": "store"}))
    same(new(file, *re.search(r"with (--\w+) (\d+)", new_says(file)).groups()).data, Table(file, "y"))


@follows("Lower Table.length", "Leave columns with many categories")
def _():
    texts = table(with_b("so " * 99), text="b", tokenizer=Bytes())
    wide = Table(with_b(*(f"w{i}" for i in range(50))), "y")
    with mock.patch.object(memory_estimate, "physical", return_value=30_000):
        assert advised(texts, length=4).load().notes["texts"]["length"] == 4
        assert advised(wide).load().x_train.shape[1] == 2
        same(advised(wide, features=["a"]), PLAIN)


@follows("give it as --encoder")
def _():
    from tests.system.text_classifiers import reviews, write_encoder

    new_says(saved(reviews()), encoder="./absent")
    assert new("a.csv", "--encoder", write_encoder(Path("copied"))).data.load().outputs == 3
