"""A run whose table's encoding an earlier release guessed still opens, predicts and resumes."""

from dataclasses import replace

import pytest

import raysim as rs
from raysim._core.files.tables import joined_rows
from tests.data.tables.sales_data import sales, simulation
from tests.support.experiments import same, stop_after

pytestmark = pytest.mark.slow


def begun(file, encoding, monkeypatch):
    """Return an experiment whose run has stopped halfway, and the whole run. Only the notes can have the encoding."""
    rows = sales().replace({"plan": {"basic": "Größe"}})
    text = (
        rows.to_csv(index=False)
        if file.suffix == ".csv"
        else rows.to_json(orient="records", force_ascii=False)
    )
    file.write_text(text, encoding)
    experiment = simulation(rs.data.Table(file, y="churned", clients="store"), checkpoint_every=2)
    with monkeypatch.context() as patch:
        patch.setattr(joined_rows, "encoding_of_file", lambda *_: encoding)  # the guess
        stop_after(patch, 4)
        assert experiment.run(file.with_name("run")).status == "stopped"
    return experiment, experiment.replaced(data=replace(experiment.data, encoding=encoding)).run(None)


@pytest.mark.parametrize(("encoding", "given"), [("cp1252", False), ("utf-16", True)])
def test_the_notes_give_the_encoding(encoding, given, tmp_path, monkeypatch):
    file, run = tmp_path / "sales.csv", tmp_path / "run"
    experiment, whole = begun(file, encoding, monkeypatch)
    assert rs.Result.read(run).simulation.data.encoding == encoding
    assert same(rs.resume(run, experiment if given else None), whole)
    assert rs.Result.read(run).predict(file).equals(whole.predict(file))


def test_an_encoding_that_the_notes_lack_may_be_named(tmp_path, monkeypatch):
    _, whole = begun(tmp_path / "sales.json", "cp1252", monkeypatch)
    with pytest.raises(rs.DataError, match=r"set Table\.encoding"):
        rs.resume(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", overrides=["data.encoding=cp1252"]), whole)
    assert rs.Result.read(tmp_path / "run").simulation is not None


def test_a_table_of_devices_may_be_saved_as_utf8(tmp_path, monkeypatch):
    file, run, text = tmp_path / "devices.csv", tmp_path / "run", "model,up (kbit/s)\nZoë,100\nAnn,200\n"
    file.write_text(text, "cp1252")
    experiment = simulation(
        rs.data.Table(sales(), y="churned"),
        partition=rs.partitions.IID(2),
        devices=rs.Devices(up=rs.devices.Column(file, "up", clients="model")),
        checkpoint_every=2,
    )
    with monkeypatch.context() as patch:
        patch.setattr(joined_rows, "encoding_of_file", lambda *_: "cp1252")  # the guess
        stop_after(patch, 4)
        assert experiment.run(run).status == "stopped"
    file.write_text(text.replace("100", "300"), "utf-8")
    with pytest.raises(rs.ConfigError, match=r"other data \(devices\)"):
        rs.resume(run, experiment)
    file.write_text(text, "utf-8-sig")
    assert same(rs.resume(run, experiment), experiment.run(None))
