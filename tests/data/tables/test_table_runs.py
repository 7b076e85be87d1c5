"""From a table to what its clients get: runs, what they write down, and how they go on."""

import io
import json
import sys

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._core.files.tables import parquet_and_dataframes
from tests.data.tables.sales_data import sales, simulation
from tests.support.commands import call
from tests.support.experiments import same, stop_after

YAML = """
data: {name: Table, path: "sales/*.csv", y: churned, clients: store}
partition: ByGroup
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.3}, epochs: 1, batch_size: 16}
evaluation: {test: 0.3, metrics: [AUROC]}
rounds: 8
"""


def test_metrics_and_names_of_clients_from_a_file(tmp_path):
    frame = sales()
    frame.to_parquet(tmp_path / "sales.parquet")
    result = simulation(rs.data.Table(tmp_path / "sales.parquet", y="churned", clients="store")).run(
        tmp_path / "run"
    )
    last = result.clients[result.clients["round"] == 8].set_index("name")
    assert last.index.tolist() == sorted(frame["store"].unique())
    assert last["server_auroc"].mean() > 0.85
    read = rs.Result.read(tmp_path / "run")
    assert (
        read.data_notes
        == result.data_notes
        == json.loads((tmp_path / "run/data_notes.json").read_text())["notes"]
    )
    assert read.data_notes["clients"] == {"column": "store", "names": last.index.tolist()}
    assert read.clients.equals(result.clients)


@pytest.mark.slow
def test_yaml_finds_files_beside_it(tmp_path, monkeypatch):
    (tmp_path / "here" / "sales").mkdir(parents=True)
    frame = sales()
    frame[:200].to_csv(tmp_path / "here/sales/1.csv", index=False)
    frame[200:].to_csv(tmp_path / "here/sales/2.csv", index=False)
    (tmp_path / "here" / "e.yaml").write_text(YAML)
    monkeypatch.chdir(tmp_path)
    assert call("run", "here/e.yaml", "--folder", "run", "--quiet") == 0
    own = simulation(rs.data.Table(frame, y="churned", clients="store")).run(None)
    assert same(rs.Result.read("run"), own)


@pytest.mark.slow
def test_a_run_on_a_frame_resumes_only_with_the_same_frame(tmp_path, monkeypatch):
    frame = sales()
    sim = simulation(rs.data.Table(frame, y="churned", clients="store"), checkpoint_every=2)
    whole = sim.run(None)
    with monkeypatch.context() as patch:
        stop_after(patch, 4)
        assert sim.run(tmp_path / "run").status == "stopped"
    notes = (tmp_path / "run/data_notes.json").read_bytes()
    other = frame.assign(visits=frame["visits"] + (np.arange(len(frame)) == 200))
    changed = sim.replaced(data=rs.data.Table(other, y="churned", clients="store"))
    with pytest.raises(rs.ConfigError, match="data"):
        rs.resume(tmp_path / "run", changed)
    again = sim.replaced(data=rs.data.Table(frame.copy(), y="churned", clients="store"))
    assert same(rs.resume(tmp_path / "run", again), whole)
    assert (tmp_path / "run/data_notes.json").read_bytes() == notes


def test_changed_data_notes_are_ignored_with_a_warning(tmp_path):
    simulation(rs.data.Table(sales(), y="churned"), partition=rs.partitions.IID(4), rounds=1).run(
        tmp_path / "run"
    )
    file = tmp_path / "run/data_notes.json"
    file.write_text(file.read_text().replace('"basic"', '"base"'))
    with pytest.warns(UserWarning, match=r"data_notes\.json"):
        assert rs.Result.read(tmp_path / "run").data_notes == {}


def test_unseen_clients_keep_their_names():
    data = rs.data.Table(sales(), y="churned", clients="store")
    result = simulation(data, evaluation=rs.Evaluation(test=0.3, unseen=0.25), rounds=1).run(None)
    last = result.clients[result.clients["round"] == 1]
    sizes = pd.Series(data.load().groups).value_counts().sort_index()
    sizes.index = data.load().owners
    new = last[last["unseen"]]
    assert len(new) == 2
    assert new["examples"].tolist() == sizes[new["name"]].tolist()


def test_progress_lines_while_reading(tmp_path, monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    sales().to_csv(tmp_path / "sales.csv", index=False)
    sales().to_parquet(tmp_path / "sales.parquet")
    for seconds, says in ((0.0, "Reading sales"), (60.0, "")):
        monkeypatch.setattr(parquet_and_dataframes, "FIRST_LINE", seconds)
        for name in ("sales.csv", "sales.parquet"):
            monkeypatch.setattr(sys, "stderr", Terminal())
            rs.data.Table(tmp_path / name, y="churned").load()
            assert sys.stderr.getvalue().startswith(says)
            assert bool(sys.stderr.getvalue()) == bool(says)


@pytest.mark.slow
def test_a_partitioned_folder_beside_the_experiment(tmp_path, monkeypatch):
    (tmp_path / "here").mkdir()
    frame = sales()
    frame.to_parquet(tmp_path / "here/sales", partition_cols=["store"])
    (tmp_path / "here" / "e.yaml").write_text(YAML.replace("sales/*.csv", "sales"))
    monkeypatch.chdir(tmp_path)
    assert call("run", "here/e.yaml", "--folder", "run", "--quiet") == 0
    in_order = frame.sort_values("store", kind="stable")
    own = simulation(rs.data.Table(in_order, y="churned", clients="store")).run(None)
    assert same(rs.Result.read("run"), own)
