"""Data files that change between the runs of a study, a sweep or a probe: their numbers are never mixed."""

from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim.tuning import sweep
from tests.support.experiments import arrays

EXPERIMENT = """
data: {name: Npz, path: d.npz}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 4}
rounds: 2
"""
STUDY = EXPERIMENT + "study: {variants: {a: {}, b: {local.optimizer.lr: 0.2}}}"


def data(seed, name="d.npz"):
    x = arrays(seed=seed)
    np.savez(name, x_train=x.x_train, y_train=x.y_train, x_test=x.x_test, y_test=x.y_test)


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data(0)


@pytest.mark.slow
def test_a_study(here):
    study = lambda: rs.Study.from_yaml(STUDY, name="s")
    study().run("s")
    table = study().run("s").table()
    data(1)
    with pytest.raises(rs.ConfigError, match=r"began with other data \(x_train\).*Study.read"):
        study().run("s")
    with pytest.warns(UserWarning, match="data files have changed"):
        assert study().read("s").table().equals(table)


@pytest.mark.slow
def test_a_study_whose_devices_are_in_a_file(here, tmp_path):
    """Another fleet is refused like other data; results are looked at without it."""
    fleet = lambda speed: (tmp_path / "f.csv").write_text(f"client,speed\n0,1\n1,1\n2,{speed}\n")
    fleet(0.5)
    devices = "devices: {speed: {name: Column, path: f.csv, column: speed}}\n"
    study = lambda: rs.Study.from_yaml(STUDY.replace("rounds", devices + "rounds"), name="s")
    table = study().run("s").table()
    assert table["sim_seconds"].tolist() == [4, 4]
    assert study().run("s").table().equals(table)
    fleet(0.25)
    with pytest.raises(rs.ConfigError, match=r"began with other data \(devices\)"):
        study().run("s")
    (tmp_path / "f.csv").unlink()
    with pytest.warns(UserWarning, match="compared"):
        assert study().read("s").table().equals(table)


@pytest.mark.slow
def test_a_study_that_has_ended_is_compared_without_its_data(here, tmp_path, monkeypatch):
    study = lambda: rs.Study.from_yaml(STUDY, name="s", seeds=2)
    table, loads, load = study().run("s").table(), [], rs.data.Npz.load
    monkeypatch.setattr(rs.data.Npz, "load", lambda self: loads.append(self) or load(self))
    study().read("s")
    assert len(loads) == 2  # once for each seed, and not for each variant
    (tmp_path / "d.npz").unlink()
    for again in (lambda: study().run("s"), lambda: study().read("s")):
        with pytest.warns(UserWarning, match=r"began with.*d\.npz"):
            assert again().table().equals(table)


def sweep_of_rates(**how):
    over = {"local.optimizer.lr": [0.1, 0.2]}
    return sweep(rs.Simulation.from_yaml(EXPERIMENT), over, metric="loss", folder="w", **how)


@pytest.mark.slow
def test_a_sweep(here):
    first = sweep_of_rates().trials()
    assert sweep_of_rates(resume=True).trials()["wall_seconds"].equals(first["wall_seconds"])
    data(1)
    with pytest.raises(rs.ConfigError, match="data files"):
        sweep_of_rates(resume=True)


@pytest.mark.slow
def test_a_sweep_without_a_stored_digest_resumes(here, tmp_path):
    sweep_of_rates()
    file = tmp_path / "w/sweep.yaml"
    file.write_text(
        "".join(line for line in file.read_text().splitlines(True) if not line.startswith("# data"))
    )
    (tmp_path / "w/trials.jsonl").write_text("")
    assert len(sweep_of_rates(resume=True).trials()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("field", ["data.path", "data"])
def test_a_sweep_over_data_files(here, field):
    data(1, "e.npz")
    files = ["d.npz", "e.npz"]
    over = {field: files if field == "data.path" else [{"name": "Npz", "path": name} for name in files]}
    experiment = rs.Simulation.from_yaml(EXPERIMENT)
    again = lambda: sweep(experiment, over, metric="loss", folder="w", resume=True)
    first = sweep(experiment, over, metric="loss", folder="w").trials()
    assert again().trials()["loss"].equals(first["loss"])
    data(2, "e.npz")
    with pytest.warns(UserWarning, match=r"repeats 1 run.*e\.npz"):
        second = again().trials()
    assert second["loss"].equals(sweep(experiment, over, metric="loss", folder=None).trials()["loss"])
    assert list(second["wall_seconds"] == first["wall_seconds"]) == [True, False]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning")  # so small a search has little to say
def test_a_probe_reuses_runs_only_on_data_of_the_same_content(here):
    trained = []

    def search(path, folder="p"):
        simulation = rs.Simulation.from_yaml(EXPERIMENT, [f"data.path={path}", "rounds=4"])
        block = {
            "along": "batch_size",
            "values": [2, 4],
            "budget": {"rounds": 2},
            "trials": 2,
            "seeds": 1,
        }
        table = rs.tuning.regimes(simulation, folder=folder, **block).table()
        trained.append(sorted((file, file.stat().st_mtime_ns) for file in Path("p/tried").rglob("*")))
        return table

    first = search("d.npz")
    Path("copy").mkdir()
    data(0, "copy/d.npz")
    assert search("copy/d.npz").equals(first)
    assert trained[0] == trained[1] != []
    data(1)
    second = search("d.npz")
    assert second.equals(search("d.npz", None))
    assert not second.equals(first)


class Says(rs.probes.Drift):
    """A probe that measures whatever it is told to."""

    value = None

    def measure(self, clients, rule, server):
        return {"said": type(self).value}


@pytest.mark.slow
@pytest.mark.parametrize(
    "value", [None, True, "word", 3, np.float32(2), np.int64(3), np.array([4.0]), 10**40]
)
def test_probe_values_are_read_back(tmp_path, value):
    Says.value = value
    sim = rs.Simulation.from_yaml(EXPERIMENT).replaced(probes=(Says(),), checkpoint_every=1)
    result = sim.run(tmp_path / "run")
    there = rs.Result.read(tmp_path / "run", sim)
    assert there.metrics["said"].astype(str).tolist() == result.metrics["said"].astype(str).tolist()


def test_mixed_probe_types_skip_parquet(tmp_path, monkeypatch):
    monkeypatch.setattr(Says, "measure", lambda self, clients, *_: {"said": [1, "word"][clients.round]})
    sim = rs.Simulation.from_yaml(EXPERIMENT).replaced(probes=(Says(),))
    with pytest.warns(UserWarning, match=r"metrics\.parquet cannot be written"):
        assert sim.run(tmp_path / "run").status == "finished"


def test_a_list_from_a_probe_is_refused_by_name(tmp_path):
    Says.value = [1, 2]
    sim = rs.Simulation.from_yaml(EXPERIMENT).replaced(probes=(Says(),))
    with pytest.raises(rs.ConfigError, match=r"Says\.measure must return a number.*'said'"):
        sim.run(None)


@pytest.mark.parametrize("folder", ["s3://", "file://", "file:///", "a" * 300])
def test_invalid_folders_are_refused(folder):
    with pytest.raises(rs.ConfigError, match=r"names no folder|too long"):
        rs.Simulation.from_yaml(EXPERIMENT).run(folder)
