"""``raysim new`` on tables and folders like those that people have: what it chooses, what it says, and that it runs."""

import shlex
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest
from PIL import Image
from typer.testing import CliRunner

import raysim as rs
from raysim._experiment.experiment_file import read_file
from raysim._tools.cli import app

N = 200
rng = np.random.default_rng(0)
ROW = np.arange(N)
real = lambda scale=1.0: (scale * rng.normal(size=N)).round(4)
whole = lambda low, high: rng.integers(low, high + 1, N)
pick = lambda *words: rng.choice(words, N)
A, B = real(), real()
YES = np.where(A + real(0.5) > 0, "yes", "no")
BIT = (YES == "yes").astype(int)
PRICE = (250_000 + 40_000 * A + real(9_000)).astype(int)
DATES = pd.date_range("2024-01-01", periods=N)
REVIEWS = [f"visit {i} was better than I had hoped" for i in ROW]
BASE = {"a": A, "b": B}


def with_cells(values, cell, rows=(7,)):
    return [cell if i in rows else value for i, value in enumerate(values)]


def frame(**columns):
    return pd.DataFrame(BASE | columns)


class Case(NamedTuple):
    """Files, and what must come of them.

    Args:
        files: a table, tables by file name, or the folders of images.
        fields: that the experiment's data must have.
        said: what must be printed, or be in the refusal if there are no fields.
        left_out: all columns that are not used.
        arguments: of the command.
    """

    files: object
    fields: dict | None = None
    said: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    arguments: str = ""


titanic = pd.DataFrame(
    {
        "PassengerId": ROW + 1,
        "Survived": BIT,
        "Pclass": whole(1, 3),
        "Name": [f"Smith, Mr. John the {i}th" for i in ROW],
        "Sex": pick("male", "female"),
        "Age": with_cells(whole(1, 80), None, range(0, N, 5)),
        "Ticket": [f"PC {i}" if i % 4 == 0 else str(1000 + i) for i in ROW],
        "Cabin": [f"C{i}" if i % 15 == 0 else None for i in ROW],
        "Embarked": pick("S", "C", "Q"),
    }
)
churn, halves = frame(churned=YES), np.where(ROW < 150, "train", "test")
TABLES = {
    "a competition": Case(
        {
            "train.csv": titanic[:150],
            "test.csv": titanic[150:].drop(columns="Survived"),
            "gender_submission.csv": titanic.iloc[150:, :2],
        },
        {"y": "Survived", "test": 0.2, "missing": "median"},
        ("test.csv: it lacks Survived", "gender_submission.csv", "30 of 150 rows"),
        ("PassengerId", "Name", "Ticket", "Cabin"),
    ),
    "a target that only the test file gives away": Case(
        {"train.csv": frame(c=real()), "test.csv": frame(c=real()).drop(columns="b")}, {"y": "b"}
    ),
    "a test file with an empty target": Case(
        {"train.csv": churn[:150], "test.csv": churn[150:].assign(churned=None)},
        {"y": "churned", "test": 0.2},
        ("30 of 150",),
    ),
    "train and test": Case(
        {"train.csv": churn[:150], "test.csv": churn[150:]},
        {"y": "churned"},
        ("50 of 200 rows, in data/test.csv",),
    ),
    "the training file is named": Case(
        {"Bank_Train.csv": churn[:150], "Bank_Test.csv": churn[150:]},
        {},
        ("50 of 200",),
        arguments="data/Bank_Train.csv",
    ),
    "gaps in the test file alone": Case(
        {"train.csv": churn[:150], "val.csv": churn[150:].assign(b=with_cells(B[:50], "?"))},
        {"missing": "median"},
        ("50 of 200",),
    ),
    "labels in the validation file alone": Case(
        {"train.csv": churn[:150], "valid.csv": churn[150:], "test.csv": frame()},
        {"y": "churned"},
        ("in data/valid.csv", "test.csv: it lacks"),
    ),
    "shards": Case(
        {
            "data/train-0-of-2.parquet": churn[:80],
            "data/train-1-of-2.parquet": churn[80:160],
            "data/test-0-of-1.parquet": churn[160:],
        },
        {},
        ("40 of 200",),
    ),
    "folders for training and test": Case(
        {"train/1.csv": churn[:80], "train/2.csv": churn[80:160], "test/1.csv": churn[160:]},
        {},
        ("40 of 200",),
    ),
    "months, and what systems leave": Case(
        {
            "jan.csv": churn[:100],
            "feb.csv": churn[100:],
            "README.txt": "About.",
            "._jan.csv": "\0",
            "__MACOSX/x.csv": "\0",
        },
        {},
        ("40 of 200", "data/feb.csv, data/jan.csv"),
    ),
    "a workbook": Case(
        {"sales.xlsx": frame(day=DATES, churned=YES), "~$sales.xlsx": ""}, {"y": "churned"}, left_out=("day",)
    ),
    "lines of JSON": Case(
        {"train.jsonl": churn[:150], "test.jsonl": churn[150:]}, {"y": "churned"}, ("50 of 200",)
    ),
    "a split": Case(
        frame(ethnicity=pick(*"abc"), hospital=pick(*"pqrs"), diagnosis=YES, split=halves),
        {"y": "diagnosis", "clients": "hospital", "test": "split"},
        ("50 of 200 rows, marked",),
    ),
    "a split of another name": Case(
        frame(ill=YES, Usage=np.char.title(halves)), {"y": "ill", "test": "Usage"}
    ),
    "a flag for the test": Case(frame(ill=YES, is_test=ROW >= 150), {"y": "ill", "test": "is_test"}),
    "a flag for training": Case(
        frame(ill=YES, is_train=ROW < 150), {"y": "ill", "test": 0.2}, left_out=("is_train",)
    ),
    "three parts, and folds": Case(
        frame(ill=YES, set=pick("train", "val", "test"), fold=ROW % 5),
        {"y": "ill", "test": 0.2},
        left_out=("set", "fold"),
    ),
    "a split without test labels": Case(
        frame(ill=with_cells(YES, None, range(150, N)), split=halves),
        {"y": "ill", "test": 0.2},
        ("50 of 200 rows, for a missing",),
        ("split",),
    ),
    "constant and empty columns": Case(
        frame(ill=YES, currency="EUR", year=2025, remarks=None),
        {"y": "ill"},
        left_out=("currency", "year", "remarks"),
    ),
    "a question mark in amounts": Case(
        frame(target=with_cells(real(), "?")), {"y": "target", "standardize_y": True}, ("1 of 200 rows",)
    ),
    "a question mark in classes": Case(frame(ill=with_cells(YES, "?")), {"y": "ill"}, ("2 classes",)),
    "NA in classes": Case(
        frame(c=with_cells(real(), "-"), ill=with_cells(YES, "NA", (3, 9))), {"y": "ill"}, ("2 classes",)
    ),
    "a census": Case(
        frame(
            workclass=pick(" Private", " ?", " State"),
            hours=with_cells(whole(1, 60), " ?"),
            income=pick(" <=50K", " >50K"),
        ),
        {"y": "income", "missing": "median"},
    ),
    "thousands": Case(frame(garden=YES, price=[f"{p:,}" for p in PRICE]), {"y": "price"}, ("regression",)),
    "errors of a spreadsheet": Case(
        frame(rate=with_cells(real(), "#DIV/0!"), total=with_cells(real(), " "), ill=YES),
        {"y": "ill"},
        ("from 4 columns",),
    ),
    "a typing error in an input": Case(
        frame(dose=with_cells(real(), "1.2x"), ill=YES), {"y": "ill"}, ("'1.2x'", "line 9"), ("dose",)
    ),
    "gaps in target and inputs": Case(
        frame(c=with_cells(real(), None, range(0, N, 2)), ill=with_cells(YES, None)),
        {"missing": "median"},
        ("1 of 200 rows",),
    ),
    "ages": Case(frame(age=(50 + 10 * A).astype(int)), {"y": "age", "target": "numbers"}),
    "counts": Case(frame(claims=rng.poisson(9, N)), {"y": "claims", "target": "numbers"}),
    "ratings": Case(
        frame(userId=whole(1, 8), movieId=whole(1, 5000), rating=whole(1, 5), timestamp=ROW * 977 + 10**9),
        {"y": "rating", "target": "numbers", "clients": "userId"},
        left_out=("movieId", "timestamp"),
    ),
    "digits": Case(
        pd.DataFrame({"label": ROW % 10, "pixel0": 0, "pixel1": whole(0, 255), "pixel2": whole(0, 255)}),
        {"y": "label", "target": "classes"},
        left_out=("pixel0",),
    ),
    "twenty classes": Case(frame(target=ROW % 20), {"target": "classes"}),
    "classes written as reals": Case(frame(ill=BIT.astype(float)), {"target": "classes"}),
    "rare classes": Case(frame(kind=[*YES[:-3], *"xyz"]), {"y": "kind"}, ("5 classes",)),
    "houses": Case(
        frame(
            id=ROW * 7919 + 10**9,
            date=DATES,
            price=PRICE,
            log_price=np.log(PRICE),
            zipcode=whole(98001, 98020),
            built=whole(1900, 2020),
            lat=real(),
        ),
        {"y": "price", "categories": ("zipcode",)},
        left_out=("id", "date", "log_price"),
    ),
    "mushrooms": Case(
        pd.DataFrame({"class": YES, "cap": pick(*"xbs"), "habitat": pick(*"ug")}), {"y": "class"}
    ),
    "flights": Case(frame(Class=pick("Eco", "Business"), happy=YES), {"y": "happy"}),
    "diamonds": Case(frame(price=PRICE, x=real(), y=real(), z=real()), {"y": "price"}),
    "penguins": Case(frame(kind=pick(*"pqr"), sex=pick("m", "f"), year=whole(2007, 2009)), {"y": "kind"}),
    "loans": Case(
        frame(Loan_ID=[f"LP{i}" for i in ROW], Dependents=pick("0", "1", "2", "3+"), Loan_Status=YES),
        {"y": "Loan_Status", "categories": ("Dependents",)},
        left_out=("Loan_ID",),
    ),
    "names that only resemble clients": Case(
        frame(
            customer_age=whole(20, 30),
            DeviceProtection=pick("Yes", "No"),
            capacity=whole(1, 4),
            website=pick(*"pq"),
            num_users=whole(1, 5),
            ill=YES,
        ),
        {"clients": None},
    ),
    "the likelier clients, in the last column": Case(
        frame(city=pick(*"pq"), ill=YES, clientid=whole(1, 6)), {"y": "ill", "clients": "clientid"}
    ),
    "small clients": Case(
        frame(store=with_cells(pick(*"pqr"), "tiny"), ill=YES), {"clients": "store"}, ("fewer than 5 rows",)
    ),
    "the target in other words": Case(
        frame(survived=BIT, **{"class": pick("First", "Second")}, alive=YES, alone=pick(True, False)),
        {"y": "survived"},
        left_out=("alive",),
    ),
    "a reason that only leavers have": Case(
        frame(Churn=YES, churn_reason=np.where(BIT, pick("price", "moved"), "")),
        {"y": "Churn"},
        left_out=("churn_reason",),
    ),
    "a total": Case(frame(c=real(), cnt=A + B), {"y": "cnt"}, ("cnt follows exactly from a, b;",)),
    "many inputs that are alike": Case(
        pd.DataFrame({f"nm{i}": A + real(0.05) for i in range(150)} | {"fat": A + B / 9}), {"y": "fat"}
    ),
    "text beside numbers": Case(
        frame(label=YES, notes=REVIEWS), {"y": "label"}, ("notes: free text; --text",), ("notes",)
    ),
    "awkward names": Case(
        frame(**{"on": real(), "a: #1": real(), "1e3": real(), "id": ROW, "paid\n(yes/no)": YES}),
        {"y": "paid (yes/no)"},
        left_out=("id",),
    ),
    "options": Case(
        frame(ward=pick(*"pqr"), store=pick(*"st"), label=YES),
        {"y": "b", "clients": "ward"},
        arguments="data --target B --clients ward",
    ),
    "a number of clients": Case(
        frame(store=pick(*"st"), label=YES), {"clients": None}, ("clients 7,",), arguments="data --clients 7"
    ),
    "units and named months": Case(
        frame(
            mass=[f"{i} kg" for i in ROW],
            term=pick("36 months", "60 months"),
            ill=YES,
            seen=DATES.strftime("%d %b %Y"),
        ),
        {"y": "ill"},
        ("a number with a unit", "seen: dates"),
        ("mass", "seen"),
    ),
    "thousands and a gap": Case(
        frame(price=with_cells([f"{p:,}" for p in PRICE], "-")), {"y": "price"}, ("regression",)
    ),
    "a target with a currency": Case(
        frame(garden=YES, paid=[f"${p}" for p in PRICE]), None, ("'paid' seems",)
    ),
    "a target with a unit": Case(frame(garden=YES, mass=[f"{i} kg" for i in ROW]), None, ("'mass' seems",)),
    "a target of text": Case(frame(response=REVIEWS), None, ("'response' seems", "text")),
    "Namibia": Case(frame(country=pick("NA", "ZA", "BW"), ill=YES), {"missing_words": ()}, ("clients 3,",)),
    "a minus as class and as gap": Case(
        frame(c=with_cells(real(), "-"), granted=pick("+", "-")), {"y": "granted"}, ("2 classes",), ("c",)
    ),
    "a typing error in the target": Case(
        frame(dose=with_cells(real(), "1.2x")), None, ("line 9", "'1.2x'", "--target")
    ),
    "a constant target": Case(frame(label=1), None, ("'label'", "single value")),
    "tables that differ": Case(
        {"X_train.csv": frame(), "y_train.csv": churn[["churned"]]}, None, ("different columns",)
    ),
    "a misspelt target": Case(churn, None, ("Did you mean 'churned'",), arguments="data --target churn"),
    "one column twice": Case(churn, None, ("both name",), arguments="data --target a --clients a"),
    "no clients": Case(churn, None, ("at least 1",), arguments="data --clients 0"),
}


def below(tops, inner=("cat", "dog", "fox")):
    return [f"{top}/{name}" for top in tops for name in inner]


FOLDERS = {
    "classes": Case(["cat", "dog"], {"layout": "class", "test": 0.2}),
    "trains and buses": Case(["bus", "train"], {"train": ".", "test": 0.2}, ("bus, train",)),
    "Training and Testing": Case(
        below(["Training", "Testing"]), {"layout": "class", "train": "Training", "test": "Testing"}
    ),
    "val": Case(below(["train", "val"]), {"test": "val"}),
    "three parts": Case(below(["train", "valid", "test"]), {"test": "test"}, ("valid/: another folder",)),
    "a test without labels": Case(
        [*below(["train", "val"]), "test"], {"test": "val"}, ("test/: its images are not",)
    ),
    "a test in one folder": Case(
        [*below(["train"]), "test/unknown"], {"test": 0.2}, ("test/: its images are not",)
    ),
    "unpacked archives": Case(
        [
            *below(["x/seg_train/seg_train", "x/seg_test/seg_test", "__MACOSX/x/seg_train"]),
            "x/seg_pred/seg_pred",
            ".cache",
        ],
        {"train": "seg_train/seg_train", "test": "seg_test/seg_test"},
        ("seg_pred/",),
    ),
    "two sites": Case(below(["site_a", "site_b"]), {"layout": "client/class"}, ("clients 2,",)),
    "two towns": Case(below(["bonn", "ulm"]), {"layout": "client/class"}, ("--target bonn",)),
    "sites in parts": Case(
        below(below(["train", "test"], ["bonn", "ulm"])), {"layout": "client/class", "test": "test"}
    ),
    "sites in classes": Case(below(["ill", "well"], ["site1", "site2"]), {"layout": "class/client"}),
    "people in classes": Case(["ill/ann", "ill/bob", "well/cy", "well/di"], {"layout": "class/client"}),
    "a class is named": Case(
        below(["ill", "well"]), {"layout": "class/client"}, arguments="data --target ill"
    ),
    "a client is named": Case(
        below(["ill", "well"]), {"layout": "class/client"}, arguments="data --clients cat"
    ),
    "parts in classes": Case(below(["cat", "dog"], ["train", "test"]), None, ("Put them first",)),
    "parts in sites": Case(below(below(["bonn", "ulm"], ["train", "test"])), None, ("3 folders deep",)),
    "no classes": Case(["."], None, ("a folder for each class",)),
    "no such class": Case(["cat", "dog"], None, ("--target cow",), arguments="data --target cow"),
}


def write(files):
    if isinstance(files, list):
        for k, folder in enumerate(files):
            Path("data", folder).mkdir(parents=True, exist_ok=True)
            for i in range(5):
                mode, size = ("L", (9, 7)) if (k, i) == (1, 3) else ("RGB", (8, 8))
                Image.new(mode, size, 20 * k + i).save(Path("data", folder, f"{i}.{'PNG' if i else 'jpg'}"))
        return
    for name, content in (files if isinstance(files, dict) else {"table.csv": files}).items():
        file = Path("data", name)
        file.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, str):
            file.write_text(content)
        elif file.suffix == ".jsonl":
            content.to_json(file, orient="records", lines=True)
        else:
            writers = {".csv": content.to_csv, ".parquet": content.to_parquet, ".xlsx": content.to_excel}
            writers[file.suffix](file, index=False)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*rows are left out")  # the report says so too
@pytest.mark.parametrize("name", [*TABLES, *FOLDERS])
def test_what_people_have(tmp_path, monkeypatch, name):
    case = (TABLES | FOLDERS)[name]
    monkeypatch.chdir(tmp_path)
    write(case.files)
    done = CliRunner().invoke(app, ["new", *shlex.split(case.arguments or "data"), "--out", "new.yaml"])
    said = " ".join(f"{done.output} {done.exception or ''}".split())
    for text in case.said:
        assert text in said
    if case.fields is None:
        assert isinstance(done.exception, (rs.DataError, rs.ConfigError)), said
        assert not Path("new.yaml").exists()
        return
    assert done.exit_code == 0, said
    assert all(f"\n  {topic} " in done.output for topic in ("target", "task", "clients", "test"))
    simulation = read_file(Path("new.yaml"), ["rounds=2"])
    data = simulation.data
    assert {field: getattr(data, field) for field in case.fields} == case.fields, said
    if name in TABLES:
        assert (data.features is None) == (not case.left_out), said
        tables = case.files.values() if isinstance(case.files, dict) else [case.files]
        header = {" ".join(column.split()) for column in next(iter(tables)).columns}
        assert header - {*(data.features or header), data.y, data.clients, data.test} == set(case.left_out), (
            said
        )
        assert all(column in said.partition("left out")[2] for column in case.left_out)
    assert simulation.run(None).status == "finished"
