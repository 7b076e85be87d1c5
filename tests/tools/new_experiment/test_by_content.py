"""A table is recognised by its content: ``raysim new``, ``Table`` and predictions agree with the plain CSV file."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from PIL import Image

import raysim as rs
from raysim._core.files.tables.header_detection import is_data_row
from raysim._core.files.tables.structured_or_prose import detect_file_structure
from tests.support.commands import call
from tests.tools.new_experiment.data_folders import (
    BACKENDS,
    PROSE,
    ROWS,
    bare,
    libsvm,
    new,
    sparse_arff,
    write_leaf,
)


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def assert_same(data, other):
    for part in ("x_train", "y_train", "x_test", "y_test"):
        np.testing.assert_array_equal(getattr(data, part), getattr(other, part))


@pytest.mark.slow
@pytest.mark.parametrize("name", BACKENDS)
def test_formats_give_the_plain_result(name, capsys):
    write, said = BACKENDS[name]
    write(ROWS, name)
    simulation = new(name)
    assert said in capsys.readouterr().out
    assert detect_file_structure(Path(name)) or name.endswith(".xlsx")
    plain = simulation.replaced(data=rs.data.Table(ROWS, "label"))
    assert_same(simulation.data.load(), plain.data.load())
    result = simulation.run(None)
    right = plain.run(None).predict(ROWS).iloc[:, -1]
    for rows in (1, 7):
        write(ROWS[:rows], f"new{name}")
        np.testing.assert_allclose(result.predict(f"new{name}").iloc[:, -1], right[:rows], rtol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(("target", "y"), [("1", "column 1"), ("-2", "column 3"), ("column 2", "column 2")])
def test_a_target_by_number(target, y):
    bare(ROWS, "a.csv")
    data = new("a.csv", "--target", target).data
    assert (data.y, data.load().notes["rows"]["read"]) == (y, len(ROWS))


def test_a_name_wins_over_a_number():
    ROWS.set_axis(range(4), axis=1).to_csv("a.csv", index=False)
    assert new("a.csv", "--target", "3").data.y == "3"


def test_a_value_is_not_silently_a_name():
    bare(ROWS, "a.csv")
    with pytest.raises(rs.DataError, match="It has column 1"):
        rs.data.Table("a.csv", "0").load()
    with pytest.warns(UserWarning, match="write 'column 1'"):
        rs.data.Table("a.csv", "1").load()


@pytest.mark.slow
def test_columns_without_names_never_shift():
    bare(ROWS[["label", *"abc"]], "a.csv")
    simulation = new("a.csv").replaced(data=rs.data.Table("a.csv", "column 1", features=["column 2"]))
    result = simulation.run(None)
    bare(ROWS[[*"abc"]], "unlabelled.csv")
    assert result.predict("unlabelled.csv").equals(result.predict("a.csv").iloc[:, 1:])
    bare(ROWS[[*"ab"]], "narrow.csv")
    with pytest.raises(rs.DataError, match="training rows had 4"):
        result.predict("narrow.csv")
    with pytest.raises(rs.DataError, match="same columns"):
        rs.data.Table("a.csv", "column 2", features=["column 3"], test="unlabelled.csv").load()


@pytest.mark.slow
@pytest.mark.parametrize("given", ["pay.data", "."])
def test_uci_with_its_test_file(given):
    rows = ROWS.assign(label=[">5", "<=5"] * 20)
    Path("pay.data").write_text(bare(rows[:30]).replace(",", ", ") + "\n")
    Path("pay.test").write_text("|A comment\n" + bare(rows[30:]).replace(",", ", ").replace("\n", ".\n"))
    Path("pay.names").write_text(PROSE)
    simulation = new(given)
    assert_same(simulation.data.load(), rs.data.Table(rows[:30], "label", test=rows[30:]).load())
    simulation.run("run")
    assert rs.Result.read("run").simulation.data == simulation.data


def test_features_that_a_libsvm_file_lacks_are_zero():
    parts = [ROWS[:10].assign(a=0.0, c=0.0), ROWS[10:]]
    libsvm(parts[0], "w.t")
    libsvm(parts[1], "w")
    assert_same(new("w").data.load(), rs.data.Table(parts[1], "label", test=parts[0]).load())
    libsvm(parts[1], "w.u")
    assert_same(rs.data.Table("w.*", "label").load(), rs.data.Table(pd.concat(parts), "label").load())


@pytest.mark.slow
def test_tweets_of_leaf_get_an_encoder():
    from tests.system.text_classifiers import write_encoder

    write_leaf("leaf", ["1", "a date", "NO_QUERY", "ann", "great film"], [0, 1])
    simulation = new("leaf", "--encoder", write_encoder(Path("encoder")))
    assert simulation.data.dataset == "sent140"
    assert np.isfinite(simulation.run(None).metrics.accuracy.iloc[-1])


def test_too_many_features_are_refused():
    Path("wide").write_text("".join(f"1 {1000 * i}:1\n" for i in range(10_001)))
    with pytest.raises(rs.DataError, match="10,001 features"):
        rs.data.Table("wide", "label").load()


def test_columns_of_ticks_are_inputs():
    ROWS[["label"]].assign(milk=["t", None, None, "t"] * 10).to_csv("a.csv", index=False)
    assert len(np.unique(new("a.csv").data.load().x_train, axis=0)) == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", ["room", "the room"])
def test_spaces_within_values_separate_nothing(name):
    rows = ROWS.assign(**{name: ["Room 1", "Room 2", "Room 3", "Room 1"] * 10})
    rows.to_csv("a.tsv", sep="\t", index=False)
    assert_same(new("a.tsv").data.load(), rs.data.Table(rows, "label").load())


def test_nominal_numbers_are_categories():
    sparse_arff(ROWS, "a.arff")
    assert_same(rs.data.Table("a.arff", "a").load(), rs.data.Table(ROWS, "a", categories=["label"]).load())


@pytest.mark.parametrize(
    ("first", "below", "values"),
    [
        ("x,p", "x,e y,p", True),
        ("?,1.5", "1,2.5 2,3.5", True),
        ("#DIV/0!,2,x", "1,2,x 3,4,y", True),
        ("shape,kind", "x,e y,p", False),
        ("2019,sum", "1,2 3,4", False),
        ("land,2000,2010,2015", "a{},1,2,3 b{},4,5,6", None),
        ("400.5,402.1,kind", "1,2,a 3,4,b", None),
        ("spam,text", "spam,a_b_c_{} ham,d_e_f_{}", False),
    ],
)
def test_names_are_told_from_values(first, below, values):
    rows = [row.format(i).replace("_", " ").split(",") for i in range(10) for row in below.split()]
    assert is_data_row(first.split(","), rows) is values


@pytest.mark.parametrize(
    "start", ["", "[Enter Ann]\n", "{Preface}\n", "1 12:30\n", '"Open quote\n', "# Title\n"]
)
def test_prose_is_not_structured(start):
    for end in ("\n", "\n\t"):
        Path("a.txt").write_text(start + PROSE.replace("\n", end))
        assert detect_file_structure(Path("a.txt")) is None


@pytest.mark.parametrize(
    "text",
    ["1.5\n2.5\n" * 99, "1 2 3 4\n5 6\n" * 99, '<?xml version="1.0"?>\n' + PROSE],
    ids=["column", "wrapped rows", "XML"],
)
def test_other_structures_are_not_taken_for_prose(text, capsys):
    Path("a.txt").write_text(text)
    assert call("new", "a.txt") == 2
    assert "Save it as CSV" in capsys.readouterr().err


LEAF = {
    "synthetic": ([0.5, 1.5], [0, 1]),
    "femnist": ([1.0, 0.0] * 392, [0, 1]),
    "celeba": ("1.jpg", [0, 1]),
    "shakespeare": ("to be or", [" ", "e"]),
    "reddit": ([["<BOS>", *"abcdefghijklmnopqrs"]], [{}, {}]),
}


@pytest.mark.slow
@pytest.mark.parametrize(("dataset", "classes"), [("femnist", 62), ("synthetic", 5)])
def test_a_sample_of_leaf_may_lack_a_class_in_training(dataset, classes):
    write_leaf("leaf", *LEAF[dataset])
    test = Path("leaf/test/a.json")
    test.write_text(test.read_text().replace('"y": [0, 1]', '"y": [0, 4]'))
    assert new("leaf").load()[0].outputs == classes


@pytest.mark.slow
@pytest.mark.parametrize("dataset", LEAF)
@pytest.mark.filterwarnings("ignore:.*tokens are left out")  # the comments are hardly longer than a window
def test_folders_of_leaf(dataset):
    write_leaf("leaf/data", *LEAF[dataset])
    Path("leaf/data/raw/img_align_celeba").mkdir(parents=True)
    Image.linear_gradient("L").save("leaf/data/raw/img_align_celeba/1.jpg")
    simulation = new("leaf")
    assert simulation.data.dataset == dataset
    assert simulation.load()[1].number == 2
