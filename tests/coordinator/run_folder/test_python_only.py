"""Runs with parts that exist in Python only: in studies and sweeps, read back, and resumed."""

import json
import re
import shutil

import numpy as np
import pytest
import torch
from rich.console import Console
from torch import nn

import raysim as rs
from raysim._coordinator import launch
from raysim._coordinator.run_driver import drive_run
from raysim._report.run_tables import run_summary_table
from raysim.tuning import sweep
from tests.coordinator.run_folder.own_parts import X, arrays, experiment
from tests.coordinator.run_folder.runs import refused
from tests.support.experiments import same, stop_after


def other():
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))


def study(**changes):
    slow = rs.Local(optimizer=rs.optimizers.SGD(lr=0.01), steps=2, batch_size=5)
    return rs.Study("s", {"fast": experiment(**changes), "slow": experiment(local=slow)}, seeds=2)


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """The folder of that study and its runs, for tests that do not change it."""
    folder = tmp_path_factory.mktemp("study")
    return folder, study().run(folder).runs


def assert_equal(some, others):
    """The metrics of two studies agree, but for the seconds."""
    for label, runs in some.items():
        for a, b in zip(runs, others[label], strict=True):
            assert a.drop(columns="seconds").equals(b.drop(columns="seconds"))


@pytest.mark.slow
def test_a_second_run_of_a_study_made_in_python_only_reads(finished):
    folder, first = finished
    lines, written = [], (folder / "fast-0" / "run.json").stat().st_mtime_ns
    assert_equal(first, study().run(folder, tell=lines.append).runs)
    assert (folder / "fast-0" / "run.json").stat().st_mtime_ns == written
    assert len(lines) == 4
    assert list(study().read(folder).runs) == ["fast", "slow"]


@pytest.mark.slow
def test_a_study_made_in_python_continues_after_an_interruption(tmp_path, monkeypatch, finished):
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        with pytest.raises(KeyboardInterrupt):
            study().run(tmp_path)
    assert_equal(finished[1], study().run(tmp_path).runs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"model": rs.models.Custom(other)}, "model"),
        ({"data": arrays(X + 1)}, "data"),
        ({"rounds": 4}, "rounds"),
        ({"partition": rs.partitions.Explicit([np.arange(30), np.arange(30, 60)])}, "partition"),
        ({"data": arrays(X + 1), "rounds": 4}, "data, rounds"),
    ],
)
def test_a_study_of_other_parts_is_refused_with_the_difference(finished, changes, said):
    with refused(f"'fast': .* {said} .*--fresh"):
        study(**changes).run(finished[0])


def test_a_result_of_a_custom_model_is_read_back(tmp_path):
    sim = experiment()
    result = sim.run(tmp_path / "run")
    back = rs.Result.read(tmp_path / "run")
    assert back.status == "finished"
    assert same(result, back)
    assert back.totals == result.totals
    assert back.label == "run"
    assert list(back.weights()) == ["0.weight", "0.bias", "2.weight", "2.bias"]
    for name, value in result.model().state_dict().items():
        assert torch.equal(back.weights()[name], value)
    with refused(r"Result\.read\(folder, simulation"):
        back.model()
    both = rs.Result.read(tmp_path / "run", sim).model(), result.model()
    assert all(torch.equal(a, b) for a, b in zip(*(m.parameters() for m in both), strict=True))
    with refused("model"):
        rs.Result.read(tmp_path / "run", sim.replaced(model=rs.models.Custom(other)))


def test_a_run_behind_a_url_has_layer_names():
    sim = experiment()
    result = sim.run("memory://named/run")
    back = rs.Result.read("memory://named/run")
    assert same(result, back)
    assert torch.equal(back.weights()["2.bias"], result.model()[2].bias)


@pytest.mark.slow
def test_folders_without_fingerprints_are_accepted(tmp_path, finished):
    """The first release recorded only what is missing."""
    shutil.copytree(finished[0], tmp_path, dirs_exist_ok=True)
    for text in tmp_path.rglob("experiment.yaml"):
        text.write_text("".join(text.read_text().splitlines(keepends=True)[:2]))
    for names in tmp_path.rglob("model.json"):
        names.unlink()
    study().run(tmp_path)
    back = rs.Result.read(tmp_path / "fast-0")
    with refused(r"raysim\.Result\.read"):
        back.weights()
    assert len(rs.Result.read(tmp_path / "fast-0", experiment(seed=0)).weights()) == 4


@pytest.mark.slow
def test_folders_with_fingerprints_of_an_earlier_version_are_accepted(tmp_path, finished):
    """That version covered less of the code."""
    shutil.copytree(finished[0], tmp_path, dirs_exist_ok=True)
    for file in tmp_path.rglob("experiment.yaml"):
        text = file.read_text()
        assert "code:" in text
        file.write_text(re.sub(r"code:[0-9a-f]{16}(\s+uses:[\w.=,]*)?", "0123456789abcdef", text))
    assert_equal(finished[1], study().run(tmp_path).runs)
    with refused("data"):
        study(data=arrays(X + 1)).run(tmp_path)


@pytest.mark.slow
def test_a_run_stopped_between_evaluations_has_totals(tmp_path, capsys, monkeypatch):
    sim = experiment(rounds=12, evaluate_every=1000)
    with monkeypatch.context() as patch:
        stop_after(patch, 9)
        result = sim.run(tmp_path / "run")
    reference = sim.replaced(rounds=9).run(None).metrics.iloc[-1]
    expected = {
        "round": 9,
        **{n: reference[n] for n in ("bits_up", "bits_down", "client_updates", "examples_seen")},
    }
    facts = json.loads((tmp_path / "run" / "run.json").read_text())
    assert result.totals == expected == rs.Result.read(tmp_path / "run", sim).totals
    del expected["examples_seen"]  # only checkpoints have it
    assert {n: facts[n] for n in expected} == expected
    Console(width=120).print(run_summary_table(result))
    text = " ".join(capsys.readouterr().out.split())
    assert re.search(r"9 .*12", text)
    assert "round 0" in text  # of the last evaluation
    assert "36" in text
    assert "uplink 0 " not in text
    assert same(sim.run(None), rs.resume(tmp_path / "run", sim))


def test_a_run_that_diverges_between_evaluations_has_totals(tmp_path):
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=1e38), steps=5, batch_size=5)
    sim = experiment(rounds=500, evaluate_every=100, checkpoint_every=1, local=local)
    result = sim.run(tmp_path / "run")
    assert result.status == "diverged"
    assert result.totals["round"] == result.metrics["round"].iloc[-1] < 100
    assert result.totals["client_updates"] == 4 * result.totals["round"]


def test_a_run_gets_absolute_paths(tmp_path, monkeypatch):
    """A cluster's processes start in another folder."""
    seen = []

    def noted(simulation, *others):
        seen.append(simulation.data.path)
        return drive_run(simulation, *others)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(launch, "drive_run", noted)
    x = np.ones((8, 2), np.float32)
    np.savez("own.npz", x_train=x, y_train=np.arange(8) % 2, x_test=x, y_test=np.arange(8) % 2)
    sim = experiment(data=rs.data.Npz("own.npz"), model=rs.models.Linear(), rounds=1)
    for folder in (None, "run"):
        sim.run(folder)
    rs.resume("run", sim.replaced(rounds=2))
    assert seen == [str(tmp_path / "own.npz")] * 3


@pytest.mark.slow
def test_a_sweep_of_parts_in_python_resumes_with_the_same_parts_only(tmp_path):
    over = {"local.optimizer.lr": [0.1, 0.2]}
    first = sweep(experiment(), over, folder=tmp_path / "w")
    again = sweep(experiment(), over, folder=tmp_path / "w", resume=True)
    assert again.table()["loss"].tolist() == first.table()["loss"].tolist()
    for sim, values in ((experiment(data=arrays(X + 1)), over), (experiment(other), over)):
        with refused("another"):
            sweep(sim, values, folder=tmp_path / "w", resume=True)


def test_an_incomplete_file_names_what_is_missing(tmp_path):
    experiment().run(tmp_path / "run")
    text = (tmp_path / "run" / "experiment.yaml").read_text()
    with refused(r"data\.x_train, .*model\.factory"):
        rs.Simulation.from_yaml(text)
