"""The user's own parts in files: imported from beside them, checked, written back, and recognised."""

import os

import pytest
import torch

import raysim as rs
from raysim._experiment import config
from raysim._experiment.experiment_file import read_file
from raysim.tuning import sweep
from tests.coordinator.run_folder.runs import refused
from tests.experiment.config.own import as_new_process, project
from tests.support.experiments import digits, same


@pytest.fixture
def mine(tmp_path):
    """Return an experiment's file, and unload the modules beside it after the test."""
    with as_new_process(tmp_path):
        yield project(tmp_path / "project", f"mine{os.urandom(4).hex()}")


def test_a_file_names_them_and_can_be_written_back(mine):
    simulation = read_file(mine, ["model.width=4"])
    assert simulation.initial_model().layers[1].weight.shape == (4, 64)
    assert simulation.rule.share == 0.7
    assert rs.Simulation.from_yaml(simulation.to_yaml()) == simulation
    assert "act:" not in simulation.to_yaml()  # its default is no plain value
    assert {part.where for part in config.own_parts(simulation)} == {
        "model",
        "loss.function",
        "rule",
        "evaluation.metrics[0].function",
    }
    with refused(r"Net\.width .*'wide'"):
        read_file(mine, ["model.width=wide"])


def test_a_file_and_python_make_the_same(mine):
    simulation = read_file(mine)
    net = type(simulation.model).thing
    given = simulation.replaced(model=net)
    assert given.model.width == 16
    assert config.apply_changes(given, {"model.width": 8}) == simulation
    assert simulation.replaced(loss=simulation.loss.function) == simulation


@pytest.mark.slow
def test_a_run_is_read_and_resumed_by_another_process(mine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with as_new_process(tmp_path):
        whole = rs.run(mine, None, overrides=["rounds=3"])
        first = rs.run(mine, "run")
    with as_new_process(tmp_path):
        back = rs.Result.read("run")
        assert same(first, back)
        assert all(map(torch.equal, back.model().state_dict().values(), first.model().state_dict().values()))
    with as_new_process(tmp_path):
        assert same(rs.resume("run", overrides=["rounds=3"]), whole)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "part"),
    [("return 2 *", "return 3.5 *", "loss"), ("self.share *", "2 * self.share *", "rule")],
)
def test_changed_code_is_refused(mine, tmp_path, old, new, part):
    with as_new_process(tmp_path):
        rs.run(mine, tmp_path / "run")
    file = next(mine.parent.glob("mine*.py"))
    file.write_text(file.read_text().replace(old, new))
    simulation = read_file(mine)
    with refused(f"{part}: .*code"):
        rs.Result.read(tmp_path / "run", simulation)
    with refused(f"repeated rounds .* the code of {part}"):
        rs.resume(tmp_path / "run", overrides=["rounds=3"])


def test_code_edited_after_its_import_is_a_warning(mine):
    read_file(mine)
    read_file(mine)
    file = next(mine.parent.glob("mine*.py"))
    os.utime(file, ns=(0, 0))
    with pytest.warns(UserWarning, match="edited"):
        read_file(mine)


@pytest.mark.slow
def test_sweeps_vary_their_fields(mine, tmp_path):
    with as_new_process(tmp_path):
        result = sweep(read_file(mine), {"model.width": [2, 8]}, folder=tmp_path / "sweep")
        best = result.best().model.width
    with as_new_process(tmp_path):
        assert read_file(tmp_path / "sweep" / "best.yaml").model.width == best


@pytest.mark.slow
def test_a_sweep_resumes_with_moved_code_but_not_with_changed_code(mine, tmp_path):
    widths = {"model.width": [2, 8]}
    with as_new_process(tmp_path):
        first = sweep(read_file(mine), widths, folder=tmp_path / "sweep").table()
    moved = mine.parent.rename(tmp_path / "moved")
    with as_new_process(tmp_path):
        again = sweep(read_file(moved / mine.name), widths, folder=tmp_path / "sweep", resume=True)
        assert again.table().equals(first)
    file = next(moved.glob("mine*.py"))
    file.write_text(file.read_text().replace("return 2 *", "return 3.5 *"))
    with refused("code .*changed"):
        sweep(read_file(moved / mine.name), widths, folder=tmp_path / "sweep", resume=True)


def test_a_part_of_the_running_script_cannot_be_written():
    simulation = digits(model=lambda: torch.nn.Linear(64, 10), rounds=1)
    with refused("model .*Python"):
        simulation.to_yaml()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ("model=nowhere.nets:Net", "model: .*nowhere.*project"),
        ("model=./nowhere.py:Net", r"model: .*nowhere\.py.*project"),
        ("model={name}:Nett", r"model: .*Nett.*\.py"),
        ("model={name}:limit", "model: .*:limit .*int.*nn.Module"),
        ("model={name}.Damped", "model: .*colon.*:Damped"),
        ("model={name}:Damped", "model: .*:Damped .*Rule"),
        ("rule={name}:twice", "rule: .*:twice .*function.*parts.Rule"),
        (
            "rule={{name: '{name}:Plain', share: 1}}",
            r"rule: .*@dataclass\(frozen=True\)",
        ),
        ("rule.shar=1", "Damped .*'shar'.*'share'"),
        ("model=json:loads", "model: json .*standard library"),
        (
            "model={{name: Custom, factory: '{name}:limit'}}",
            "model.factory: .*limit .*3",
        ),
        (
            "model=broken:Net",
            r"(?s)model: .*broken\.py., line 2.*NameError: .*nowhere",
        ),
    ],
)
def test_mistakes_are_named(mine, change, words):
    (mine.parent / "broken.py").write_text("x = 1\ny = nowhere\n")
    name = next(mine.parent.glob("mine*.py")).stem
    with refused(words):
        read_file(mine, [change.format(name=name)]).initial_model()


def test_two_modules_of_one_name_are_refused(mine, tmp_path):
    read_file(mine)
    name = next(mine.parent.glob("mine*.py")).stem
    other = project(tmp_path / "other", name)
    with refused(f"two .*{name}"):
        read_file(other)
