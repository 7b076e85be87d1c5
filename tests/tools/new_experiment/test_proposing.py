"""``raysim new`` finds out what data are, and writes an experiment that runs."""

from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from typer.testing import CliRunner

import raysim as rs
from raysim._experiment.experiment_file import read_file
from raysim._tools.cli import app
from raysim._tools.new_experiment.proposing import propose
from tests.data.tables.sales_data import sales
from tests.tools.new_experiment.proposals import proposed


def german(frame):
    """As a German spreadsheet saves it, with a title above."""
    text = frame.assign(Größe=1).to_csv(index=False, sep=";", decimal=",")
    return ("Umsätze 2025\n\n" + text.replace("churned", "Label")).encode("utf-8-sig")


@pytest.mark.parametrize(
    ("name", "encoding"), [("a.csv", "cp1250"), ("a.txt", "cp1250"), ("a.txt", "utf-16")]
)
def test_another_encoding_is_refused_and_the_cure_works(tmp_path, name, encoding):
    text, file = german(sales()).decode("utf-8-sig"), tmp_path / name
    file.write_text(text, encoding)
    with pytest.raises(rs.DataError, match=rf"line \d .*{encoding}.*Save the file as UTF-8\.$"):
        proposed(file)
    file.write_text(text, "utf-8")
    assert proposed(file)[0].data.y == "Label"


@pytest.mark.slow
@pytest.mark.parametrize(
    "written",
    [
        ("sales.csv", lambda frame: frame.to_csv(index=False).encode()),
        ("sales.csv", lambda frame: frame.to_csv().encode()),
        ("sales.tsv", lambda frame: frame.to_csv(index=False, sep="\t").encode()),
        ("sales.txt", german),
        ("sales.parquet", lambda frame: frame.to_parquet()),
    ],
    ids=["plain", "with its index", "tabs", "German", "parquet"],
)
def test_tables_as_people_save_them(tmp_path, written):
    name, content = written
    (tmp_path / name).write_bytes(content(sales()))
    simulation, dataset, shards = proposed(tmp_path / name)
    assert simulation.data.y.lower() in ("churned", "label")
    assert simulation.data.clients == "store"
    assert shards.number == 8
    assert dataset.outputs == 2


def test_columns_that_cannot_help_are_left_out(tmp_path):
    frame = sales().drop(columns=["store", "churned"])
    frame["id"], frame["date"] = range(len(frame)), "2025-01-03"
    frame.loc[::9, "spent"] = None
    frame["price"] = frame["visits"] * 3.3 + 0.1
    frame.to_csv(tmp_path / "house.csv", index=False)
    simulation, dataset, _ = proposed(tmp_path / "house.csv")
    assert simulation.data.y == "price"
    assert set(simulation.data.features) == {"spent", "visits", "member", "plan"}
    assert np.isfinite(dataset.x_train).all()


@pytest.mark.parametrize(
    ("layout", "clients"),
    [("{split}/{kind}/{i}.png", 10), ("{owner}/{kind}/{i}.png", 3)],
    ids=["dealt out", "owned"],
)
def test_images(tmp_path, layout, clients):
    rng, folder = np.random.default_rng(0), tmp_path / "pets"
    for i in range(36):
        names = {
            "split": ("train", "test")[i % 4 == 3],
            "owner": "abc"[i % 3],
            "kind": ("cat", "dog")[i // 3 % 2],
        }
        file = folder / layout.format(i=i, **names)
        file.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(rng.integers(0, 255, (20 + i % 2, 24, 3), np.uint8)).save(file)
    _, dataset, shards = proposed(folder)
    assert dataset.x_train.shape[1:] == (3, 24, 24)
    assert (dataset.outputs, shards.number) == (2, clients)


def test_texts_and_arrays(tmp_path):
    speech = "to be or not to be, that is the question. " * 12
    (tmp_path / "play.txt").write_text("\n\n".join(f"{name}:\n{speech}" for name in ("HAMLET", "GHOST") * 2))
    assert proposed(tmp_path / "play.txt")[2].number == 2
    x, y = np.zeros((100, 5), np.float32), np.arange(100) % 3
    np.savez(tmp_path / "a.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    assert proposed(tmp_path / "a.npz")[1].outputs == 3


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("a.csv", "", "no columns"),
        ("a.csv", "1,2.5\n3,4\n", "a label that no other has"),
        ("a.csv", "date,id\n2025-01-01,a\n2025-01-02,b\n", "date"),
        ("a.bin", "abc", "kind"),
    ],
)
def test_what_cannot_be_read_is_refused_with_the_cause(tmp_path, name, content, cause):
    (tmp_path / name).write_text(content)
    with pytest.raises(rs.DataError, match=cause):
        propose(tmp_path / name, tmp_path)


def test_random_bytes_are_not_taken_for_tokens(tmp_path):
    (tmp_path / "a.bin").write_bytes(np.random.default_rng(0).bytes(400_000))
    with pytest.raises(rs.DataError, match="kind"):
        propose(tmp_path / "a.bin", tmp_path)


def test_the_command_writes_a_file_once(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    sales().to_csv("sales.csv", index=False)
    first, second = (CliRunner().invoke(app, ["new", "sales.csv"]) for _ in range(2))
    assert first.exit_code == 0, first.output
    assert read_file(tmp_path / "sales.yaml").cohort is None
    assert "--out" in str(second.exception)


def test_without_data_the_command_writes_the_quick_start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    example = Path(__file__).parents[3] / "examples/quickstart.yaml"
    assert "raysim run quickstart.yaml" in CliRunner().invoke(app, ["new"]).output
    assert Path("quickstart.yaml").read_text().partition("\n")[2] == example.read_text().replace(
        "examples/", ""
    )
    assert "exists" in str(CliRunner().invoke(app, ["new"]).exception)
