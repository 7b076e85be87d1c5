"""Two equal variants of a study stay equal, whatever is changed between them."""

import warnings
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._core.files import job_input_cache
from tests.actors.snapshot.input_experiments import experiment

X = np.random.default_rng(0).normal(size=(40, 2)).astype("f")
READER = "import numpy as np\ndef load():\n    return dict(np.load('rows.npz'))\n"


def write(column):
    y = (X[:, column] > 0) * 1
    np.savez("rows.npz", x_train=X, y_train=y, x_test=X / 2, y_test=y)
    np.savez("test.npz", x=X / 3, y=y)
    np.save("x.npy", X + column)
    Path("devices.csv").write_text(f"client,step\n0,{1 + column}\n1,1\n")


def twins(sim, change, folder=None, column="loss"):
    tell = lambda line: " a, seed 1" in line and change()
    study = rs.Study("twins", {"a": sim, "b": sim}, seeds=2).run(folder, tell=tell)
    first, second = ([run[column].iloc[-1] for run in runs] for runs in study.runs.values())
    assert first == second
    return first


@pytest.fixture(autouse=True)
def files(module, blank_figures):
    write(0)


@pytest.mark.slow
@pytest.mark.parametrize("is_own", [False, True])
def test_a_data_file_is_rewritten_or_removed(is_own, module):
    sim = experiment(module(READER).load if is_own else rs.data.Npz("rows.npz"))
    assert twins(sim, lambda: write(1)) != twins(sim, Path("rows.npz").unlink)


@pytest.mark.slow
def test_test_sets_and_devices_are_rewritten():
    evaluation = rs.Evaluation(test_sets=[rs.TestSet("other", path="test.npz")])
    devices = rs.Devices(speed=rs.devices.Column("devices.csv", "step"))
    sim = experiment(rs.data.Npz("rows.npz"), evaluation=evaluation, devices=devices)
    twins(sim, lambda: write(1), column="other_loss")
    twins(sim, lambda: write(0), column="sim_seconds")


@pytest.mark.slow
def test_an_array_is_changed_in_place():
    x, y = X.copy(), np.arange(40) % 2
    twins(experiment(rs.data.Arrays(x, y, X / 2, y)), lambda: x.fill(1))


def test_data_of_similar_functions_are_kept_apart():
    y = np.arange(40) % 2
    made = lambda scale: experiment(lambda: (X * scale, y, X / 2, y))
    study = rs.Study("s", {"a": made(1), "b": made(3)}, seeds=1).run(None)
    assert study.runs["b"][0].loss.iloc[-1] == made(3).run(None).metrics.loss.iloc[-1]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["file", "function", "mapped"])
def test_without_a_copy_the_job_stops_and_can_continue(kind, module, monkeypatch):
    monkeypatch.setattr(job_input_cache, "LARGEST", 0)
    np.save("y.npy", np.arange(40) % 2)
    mapped = rs.data.OnDisk("x.npy", "y.npy", "x.npy", "y.npy")
    sim = experiment(
        {"file": rs.data.Npz("rows.npz"), "function": module(READER).load, "mapped": mapped}[kind]
    )
    with pytest.raises(rs.DataError, match="changed after the job began"):
        twins(sim, lambda: write(1), "out")
    assert rs.Result.read("out/a-1").status == "finished"
    write(0)
    twins(sim, lambda: None, "out")


def test_late_imports_are_pinned_and_counters_are_named(module):
    Path("users_helper.py").write_text("C = 1")
    mine = module(
        "CALLS = 0\ndef train(model, loader, late=False):\n    global CALLS\n    CALLS += 1\n"
        "    return {'c': __import__('users_' + 'helper').C if late else 1}\n"
    )
    sim = experiment(rs.data.Npz("rows.npz"), local=rs.Local(train=mine.train))
    study = rs.Study("s", {"a": sim, "b": sim.replaced({"local.train.late": True})}, seeds=1)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        study.run(None, tell=lambda _: Path("users_helper.py").write_text("C = 22"))
    assert (study.runs["b"][0].train_c.iloc[-1], mine.CALLS) == (1, 8)
    assert sum("users_module.CALLS changed" in str(each.message) for each in caught) == 1


@pytest.mark.slow
def test_a_mapped_file_is_rewritten_during_a_run():
    np.save("y.npy", np.arange(40) % 2)
    sim = experiment(rs.data.OnDisk("x.npy", "y.npy", "x.npy", "y.npy"))
    sim.run(None, on_event=lambda _: write(0))
    with pytest.raises(rs.DataError, match=r"x\.npy changed"):
        sim.run(None, on_event=lambda _: write(1))


def test_a_study_runs_after_its_working_folder_was_deleted(tmp_path, monkeypatch):
    simulation = experiment(rs.data.Digits())
    expected = simulation.run(None).metrics["loss"]
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    monkeypatch.syspath_prepend("")  # as in a notebook
    (tmp_path / "gone").rmdir()
    [found] = rs.Study("study", {"one": simulation}).run(None).runs["one"]
    assert found["loss"].iloc[-1] == expected.iloc[-1]
