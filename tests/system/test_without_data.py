"""Results without their data or code, and data that are known by their content."""

import json
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn

import raysim as rs
from raysim import tuning
from raysim._coordinator.experiment_figures import draw_experiment, draw_run_setup
from raysim._core.user_code import import_paths
from raysim._experiment.storage.find_moved_files import find_moved_file
from raysim.parts import Model
from tests.compatibility import projects
from tests.support.commands import call

X = np.random.default_rng(0).normal(3, 1, (24, 4)).astype(np.float32)
Y = np.arange(24) % 3
LR = {"local.optimizer.lr": [0.1, 0.2]}


def write(file, x=X, groups=np.arange(24) // 8):  # noqa: B008
    Path(file).parent.mkdir(parents=True, exist_ok=True)
    np.savez(file, x_train=x, y_train=Y, x_test=x, y_test=Y, groups=groups)
    return file


def experiment(path="old/d.npz", more=""):
    text = projects.text_of(f"{{name: Npz, path: {path}}}", "Linear", f"partition: ByGroup, {more}")
    return rs.Simulation.from_yaml(text)


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(import_paths, "added", [])
    write("old/d.npz")


def reuses_run(simulation):
    if not Path("run").exists():
        return simulation.run("run")
    return rs.resume("run", simulation.replaced(rounds=rs.Result.read("run").totals["round"] + 1))


def reuses_study(simulation):
    return rs.Study("s", {"a": simulation}, 1).run("study")


def reuses_sweep(simulation):
    return tuning.sweep(simulation, LR, folder="sweep", resume=Path("sweep").exists(), tell=len)


@pytest.mark.slow
@pytest.mark.parametrize("in_python", [False, True])
@pytest.mark.parametrize("reuses", [reuses_run, reuses_study, reuses_sweep])
def test_data_are_known_by_their_content(reuses, in_python):
    model = {"model": nn.Linear(4, 3)} if in_python else {}
    on = lambda path: reuses(experiment(path).replaced(**model))
    on("old/d.npz")
    on(write("copy/renamed.npz"))
    for other in ({"x": X + 1}, {"groups": Y}):
        with pytest.raises(rs.ConfigError, match=r"other data|have changed"):
            on(write("other/d.npz", **other))


@pytest.mark.slow
@pytest.mark.parametrize("from_folder", [False, True])
def test_a_moved_sweep_over_files(from_folder):
    write("old/e.npz", X + 1)
    over = lambda folder: {"data.path": [f"{folder}/d.npz", f"{folder}/e.npz"]}
    first = tuning.sweep(experiment(), over("old"), folder="old/sweep", tell=len)
    Path("old").rename("new")
    if from_folder:
        more = tuning.Sweep.read("new/sweep", ["sweep.seeds=2"]).run(resume=True, tell=len)
    else:
        more = tuning.sweep(
            experiment("new/d.npz"), over("new"), folder="new/sweep", resume=True, seeds=2, tell=len
        )
    assert set(first.trials()["wall_seconds"]) < set(more.trials()["wall_seconds"])
    assert list(more.trials()["status"]) == ["finished"] * 4


def test_data_that_moved_alone_are_given_as_the_message_says():
    experiment().run("run")
    Path("old/d.npz").rename("old/renamed.npz")
    with pytest.raises(rs.DataError, match="as an override"):
        rs.resume("run", overrides=["rounds=2"])
    assert call("resume", "run", "rounds=2", "data.path=old/renamed.npz", "--quiet") == 0
    assert torch.equal(
        rs.Result.read("run").x_P, experiment("old/renamed.npz").replaced(rounds=2).run(None).x_P
    )


def test_another_file_of_the_same_name_is_not_trained_on():
    experiment().run("run")
    shutil.rmtree("old")
    write("d.npz", X + 1)
    with pytest.raises(rs.ConfigError, match=r"other data.*read from .*d\.npz"):
        rs.resume("run", overrides=["rounds=2"])


def test_no_disk_is_searched(tmp_path):
    assert find_moved_file("/gone/**/d.npz", "run") == "/gone/**/d.npz"
    assert find_moved_file("/gone/old/**/d.npz", "run") == f"{tmp_path}/old/**/d.npz"


@pytest.mark.slow
def test_a_sweep_on_arrays_has_its_tables_and_figures():
    arrays = experiment().replaced(data=rs.data.Arrays(X, Y, X, Y, groups=Y))
    made = tuning.sweep(arrays, LR, folder="sweep", seeds=2, tell=len)
    read = tuning.Sweep.read("sweep")
    for name in ("table", "trials", "curves"):
        pd.testing.assert_frame_equal(getattr(read, name)(), getattr(made, name)())
    assert read.report().verdict == made.report().verdict
    assert read.figure().axes
    for needs_experiment in (read.best, lambda: read.run(resume=True)):
        with pytest.raises(rs.ConfigError, match="from Python"):
            needs_experiment()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["partition", "topology", "devices"])
def test_figures_of_the_clients(kind):
    simulation = experiment(more="rule: {name: Gossip, topology: Ring}, devices: {speed: LogNormal}")
    simulation.run("run")
    draw_experiment(kind, simulation, "").savefig("right.png", dpi=30)
    shutil.rmtree("old")
    draw_run_setup(kind, "run", lambda: simulation, "").savefig("drawn.png", dpi=30)
    assert Path("drawn.png").read_bytes() == Path("right.png").read_bytes()
    assert call("plot", f"--{kind}", "run") == 0


class Centred(nn.Linear):
    def forward(self, x):
        return super().forward(x - self.mean)


@dataclass(frozen=True)
class Mine(Model):
    reads: str

    def build(self, data):
        net = Centred(data.x_train.shape[1], int(data.y_train.max()) + 1)
        mean = torch.from_numpy(data.x_train.mean(0))
        if self.reads == "a buffer":
            net.register_buffer("mean", mean)
        else:
            net.mean = {"shapes": 0, "a number": float(mean[0]), "their count": len(data.x_train)}[self.reads]
        return net


@pytest.mark.slow
@pytest.mark.parametrize("reads", ["shapes", "a buffer", "a number", "their count"])
def test_a_users_model_is_never_built_from_made_up_values(reads):
    trained = experiment().replaced(model=Mine(reads)).run("run").model()
    x = torch.from_numpy(X)
    torch.testing.assert_close(rs.Result.read("run").model()(x), trained(x))
    if reads == "a buffer":
        write("old/d.npz", X + 1)
        assert torch.equal(rs.Result.read("run").model()(x), trained(x))
    shutil.rmtree("old")
    if reads != "shapes":
        with pytest.raises(rs.DataError, match=r"built from its data.*network="):
            rs.Result.read("run").model()
    result = rs.Result.read("run", network=None if reads == "shapes" else trained)
    assert torch.equal(result.model()(x), trained(x))


def test_a_users_class_is_not_taken_for_the_model_of_its_name():
    class Linear(rs.models.Linear):
        def build(self, data):
            return super().build(data).append(nn.Tanh())

    experiment().replaced(model=Linear(), data=rs.data.Arrays(X, Y, X, Y, groups=Y)).run("run")
    with pytest.raises(rs.ConfigError, match=r"model .* Python only"):
        rs.Result.read("run").model()


@pytest.mark.parametrize("public", [False, True])
def test_code_that_is_gone_is_a_warning(public, monkeypatch):
    """Nor is it taken from a folder where anybody may have put it."""
    Path("old/gone_rule.py").write_text("import raysim\n\n\nclass Rule(raysim.rules.Averaging):\n    pass\n")
    trained = experiment(more="rule: 'old/gone_rule.py:Rule'").run("shared/run")
    del sys.modules["gone_rule"]
    if public:
        shutil.copy("old/gone_rule.py", "shared")
        Path("shared").chmod(0o777)
    shutil.rmtree("old")
    with pytest.warns(UserWarning, match="without its experiment.*no module gone_rule"):
        result = rs.Result.read("shared/run")
    torch.testing.assert_close(result.model().state_dict(), trained.model().state_dict())


def test_a_damaged_outline_is_not_used():
    trained = experiment().run("run").model()
    outline = json.loads(Path("run/data_outline.json").read_text())
    outline["examples"]["outputs"] = 10**12
    Path("run/data_outline.json").write_text(json.dumps(outline))
    with pytest.warns(UserWarning, match="data_outline.json is not what"):
        torch.testing.assert_close(rs.Result.read("run").model().state_dict(), trained.state_dict())
