"""The command line on folders and paths: home folders, names, data beside the experiment, folders of other things."""

import json
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._core.files import path_fields
from tests.support.commands import call
from tests.support.experiments import stop_after
from tests.tools.cli.small import THREE_CLIENTS, work_in

DIGITS = f"{THREE_CLIENTS}rounds: 2\n"
OWN = DIGITS.replace("{name: Digits, test: 100}", "{name: Npz, path: own.npz}")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """An empty current folder, with a home folder beside it."""
    (tmp_path / "home").mkdir()
    (tmp_path / "here").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    work_in(tmp_path / "here", monkeypatch)
    return tmp_path / "here"


def data(file, shift=0.0):
    rng = np.random.Generator(np.random.PCG64(1))
    x, y = rng.normal(size=(40, 4)).astype(np.float32) + np.float32(shift), np.arange(40) % 2
    file.parent.mkdir(parents=True, exist_ok=True)
    np.savez(file, x_train=x, y_train=y, x_test=x, y_test=y)


@pytest.fixture
def project(here):
    """A folder with an experiment and its own data beside it."""
    data(here / "project" / "own.npz")
    (here / "project" / "e.yaml").write_text(OWN)
    return here / "project"


def first_loss(folder):
    return json.loads((Path(folder) / "metrics.jsonl").read_text().splitlines()[0])["loss"]


# ---- folders ---------------------------------------------------------------------------------------------------------


def test_the_folder_of_an_experiment_is_not_a_run_folder(here, capsys):
    (here / "figures").mkdir()
    mine = {"experiment.yaml": f"# mine\n{DIGITS}", "draft.tmp": "draft", "figures/learning_curve.png": "me"}
    for name, text in mine.items():
        Path(name).write_text(text)
    assert call("run", "experiment.yaml", "--folder", ".") == 2
    assert "Choose another with --folder" in capsys.readouterr().err
    assert {str(p.relative_to(here)): p.read_text() for p in here.rglob("*") if p.is_file()} == mine
    Path("experiment.yaml").rename("e.yaml")
    Path("metrics.jsonl").write_text('{"epoch": 1}\n')
    assert call("run", "e.yaml", "--folder", ".") == 2
    assert Path("metrics.jsonl").read_text() == '{"epoch": 1}\n'


@pytest.mark.slow
def test_studies_and_probes_write_over_none_of_a_users_files(here):
    Path("study.yaml").write_text(f"{DIGITS}study: {{variants: {{a: {{}}}}}}\n")
    probe = f"{DIGITS}regimes: {{along: batch_size, values: [1, 2, 4, 8], target: 0.1}}\n"
    Path("probe.yaml").write_text(probe)
    before = {p.name: p.read_text() for p in here.iterdir()}
    for fresh in ([], ["--fresh"]):
        assert call("compare", "study.yaml", "--folder", ".", *fresh) == 0
    assert before.items() <= {p.name: p.read_text() for p in here.iterdir() if p.suffix == ".yaml"}.items()
    Path("tried").mkdir()
    Path("tried/mine.parquet").write_text("mine")
    assert call("regimes", "probe.yaml", "--folder", ".", "--fresh") == 2
    assert Path("tried/mine.parquet").read_text() == "mine"


def test_tables_are_not_written_over_files_of_another_kind(here, capsys):
    Path("e.yaml").write_text(f"{DIGITS}regimes: {{along: batch_size, values: [1, 2, 4, 8], target: 0.1}}\n")
    before = Path("e.yaml").read_text()
    assert call("regimes", "e.yaml", "--table", "e.yaml") == 2
    assert call("bench", "networks", "--json", "e.yaml") == 2
    assert "did not write it" in capsys.readouterr().err
    assert Path("e.yaml").read_text() == before


@pytest.mark.slow
def test_every_path_may_begin_with_the_home_folder(here, capsys):
    home, folder = here.parent / "home", "~/deep/r"
    (home / "e.yaml").write_text(DIGITS)
    assert call("run", "~/e.yaml", f"--folder={folder}", "--quiet") == 0
    real = home / folder.removeprefix("~/")
    assert (real / "run.json").exists()
    assert capsys.readouterr().out.strip() == str(real)
    assert call("plot", folder, "--out=~/p.png") == 0
    assert call("compare", folder, "--out=~/c.png") == 0
    assert call("plot", "--partition=~/e.yaml") == 0
    assert (home / "p.png").exists()
    assert (home / "c.png").exists()
    assert call("resume", folder) == 2
    assert "nothing to resume" in capsys.readouterr().err
    assert rs.Result.read(folder).status == "finished"
    assert not list(here.rglob("~*"))


@pytest.mark.slow
def test_python_finds_the_home_folder_too(here):
    home = here.parent / "home"
    sim = rs.Simulation.from_yaml(DIGITS)
    assert sim.run("~/r").folder == home / "r"
    assert sim.run(Path("~/p")).folder == home / "p"
    rs.Study("s", {"a": sim}).run("~/s")
    assert (home / "s" / "a-0" / "run.json").exists()
    rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1]}, folder="~/w")
    assert len(rs.tuning.Sweep.read("~/w").runs) == 1
    data(home / "own.npz")
    assert rs.data.Npz("~/own.npz").load().outputs == 2
    assert list(here.iterdir()) == []


@pytest.mark.parametrize(
    ("folder", "said"),
    [
        ("~nobody-of-that-name/x", "no home folder of that name"),
        ("", "is empty"),
        ("a\0b", "null character"),
        (3, "got 3"),
    ],
)
def test_values_that_are_not_paths_are_refused(here, folder, said):
    with pytest.raises(rs.ConfigError, match=said):
        rs.Simulation.from_yaml(DIGITS).run(folder)


BAD = [
    "../../x",
    "/abs",
    "a/../b",
    "..",
    ".",
    "a\nb",
    "tab\there",
    "x" * 300,
    "ä" * 130,
    "zero\0",
    "line\u2028",
]


@pytest.mark.parametrize("name", BAD)
def test_a_name_that_is_no_folders_is_refused(here, name):
    sim = rs.Simulation.from_yaml(DIGITS)
    for make in (
        lambda: sim.replaced(name=name),
        lambda: rs.Study(name, {"a": sim}),
        lambda: rs.Simulation.from_yaml(f"name: {json.dumps(name)}\n{DIGITS}"),
    ):
        with pytest.raises(rs.ConfigError, match="name of a folder"):
            make()
    assert set(here.parent.rglob("*")) == {here.parent / "home", here}


@pytest.mark.slow
def test_other_names_are_folders(here):
    sim = rs.Simulation.from_yaml(DIGITS)
    for name in ("-größe Москва a.b 100%", "x" * 200, "~", "a\\b", "lr/0.1"):
        folder = sim.replaced(name=name).run().folder
        assert (folder / "run.json").samefile(here / "runs" / f"{name}-1" / "run.json")
        assert rs.Result.read(folder).simulation.name == name
        assert call("run", str(folder / "experiment.yaml"), "--quiet") == 0
        assert (here / "runs" / f"{name}-2" / "run.json").exists()
        assert rs.resume(folder, overrides=["rounds=3"]).status == "finished"


def test_a_folder_whose_name_is_not_utf_8_is_refused_before_the_run(here):
    before = set(here.rglob("*"))
    for folder in ("caf\udce9", here / "caf\udce9" / "run"):
        with pytest.raises(rs.ConfigError, match="UTF-8"):
            rs.Simulation.from_yaml(DIGITS).run(folder)
    assert set(here.rglob("*")) == before


# ---- data ------------------------------------------------------------------------------------------------------------


def test_a_relative_path_leads_to_the_file_beside_the_experiment_from_everywhere(here, project, monkeypatch):
    monkeypatch.chdir(project)
    assert call("run", "e.yaml", "--folder", str(here / "a"), "--quiet") == 0
    monkeypatch.chdir(here)
    assert call("run", "project/e.yaml", "--folder", "b", "--quiet") == 0
    assert first_loss("a") == first_loss("b")
    assert f"path: {project / 'own.npz'}" in Path("b/experiment.yaml").read_text()


def test_a_relative_path_leads_to_the_current_folder_where_nothing_is_beside_the_experiment(here, project):
    (project / "own.npz").rename("own.npz")
    assert call("run", "project/e.yaml", "--folder", "a", "--quiet") == 0
    assert call("run", "project/e.yaml", "data.path=./own.npz", "--folder", "b", "--quiet") == 0
    assert first_loss("a") == first_loss("b")


@pytest.mark.slow
def test_two_files_with_the_same_name_are_reported(here, project, capsys):
    data(here / "own.npz", shift=1.0)
    assert call("run", "project/e.yaml") == 2
    assert "there are two files of that name" in capsys.readouterr().err
    assert not (here / "runs").exists()
    for whole in (here / "own.npz", project / "own.npz"):
        assert call("run", "project/e.yaml", f"data.path={whole}", "--quiet") == 0
    data(here / "own.npz")  # the very same content
    assert call("run", "project/e.yaml", "--quiet") == 0


@pytest.mark.slow
def test_resume_from_elsewhere_takes_the_same_file(here, monkeypatch):
    data(here / "own.npz")
    data(here / "elsewhere" / "own.npz", shift=5.0)
    (here / "e.yaml").write_text(OWN)
    with monkeypatch.context() as patch:
        stop_after(patch, 1)
        assert call("run", "e.yaml", "rounds=4", "--folder", "a") == 130
    assert call("run", "e.yaml", "rounds=4", "--folder", "b") == 0
    monkeypatch.chdir(here / "elsewhere")
    assert call("resume", str(here / "a")) == 0
    lines = [(here / run / "metrics.jsonl").read_text().splitlines() for run in "ab"]
    without = lambda line: {k: v for k, v in json.loads(line).items() if k != "seconds"}
    assert [*map(without, lines[0])] == [*map(without, lines[1])]


def test_a_run_with_moved_data_says_how_to_change_the_path(here, project, capsys):
    assert call("run", "project/e.yaml", "--folder", "r") == 0
    status = json.loads(Path("r/run.json").read_text())
    Path("r/run.json").write_text(json.dumps(status | {"status": "running"}))
    project.rename("moved")
    assert call("resume", "r") == 2
    assert "r/experiment.yaml" in capsys.readouterr().err
    text = Path("r/experiment.yaml").read_text()
    Path("r/experiment.yaml").write_text(text.replace("project/own.npz", "moved/own.npz"))
    assert call("resume", "r") == 0


@pytest.mark.slow
def test_studies_sweeps_and_probes_find_data_beside_their_file(project):
    blocks = {
        "study": "study: {variants: {a: {}, b: {data: {name: Npz, path: own.npz, normalize: false}}}}",
        "sweep": "sweep: {over: {local.optimizer.lr: [0.1, 0.2]}}",
    }
    for name, block in blocks.items():
        (project / f"{name}.yaml").write_text(f"{OWN}{block}\n")
    assert call("compare", "project/study.yaml") == 0
    assert call("compare", "project/study.yaml") == 0  # which only reads
    assert call("sweep", "project/sweep.yaml", "--quiet") == 0
    assert f"path: {project / 'own.npz'}" in Path("runs/sweeps/sweep/best.yaml").read_text()


@pytest.mark.slow
def test_paths_that_a_sweep_varies_are_written_in_whole(here, monkeypatch):
    for name in ("one", "two"):
        data(here / "project" / f"{name}.npz", shift=float(len(name)))
    block = "sweep: {over: {data.path: [one.npz, two.npz]}}\n"
    (here / "project" / "sweep.yaml").write_text(OWN.replace("own", "one") + block)
    assert call("sweep", "project/sweep.yaml", "--quiet") == 0
    expected = [str(here / "project" / f"{name}.npz") for name in ("one", "two")]
    monkeypatch.chdir(here / "project")
    assert [s.values["data.path"] for s in rs.tuning.Sweep.read(here / "runs/sweeps/sweep").runs] == expected


@pytest.mark.slow
def test_a_study_moved_with_its_data_is_recognised(here, project, monkeypatch):
    (project / "s.yaml").write_text(f"{OWN}study: {{variants: {{a: {{}}}}}}\n")
    monkeypatch.chdir(project)
    assert call("compare", "s.yaml") == 0
    project.rename(here / "new")
    monkeypatch.chdir(here / "new")
    assert call("compare", "s.yaml") == 0
    assert call("compare", "s.yaml", "data.path=other.npz") == 2


def test_all_paths_of_an_experiment_are_known():
    sim = rs.Simulation.from_yaml(OWN)
    assert path_fields.paths_in_experiment(sim) == ["own.npz"]
    assert path_fields.paths_in_experiment(path_fields.make_field_paths_absolute(sim)) == [
        str(Path("own.npz").absolute())
    ]
    downloaded = (rs.data.MNIST(), rs.data.FashionMNIST(), rs.data.CIFAR10(), rs.data.CIFAR100())
    for made in (rs.data.Text("t.txt"), *downloaded):
        assert len(path_fields.paths_in_experiment(sim.replaced(data=made))) == 1
    home = sim.replaced(data=rs.data.Npz("~/own.npz"))
    assert path_fields.make_field_paths_absolute(home) is home


def test_a_job_finds_relative_paths_in_its_own_folder(here, monkeypatch):
    from raysim._coordinator.launch import drive
    from raysim._core.placement import IN_JOB

    data(here / "own.npz")
    monkeypatch.setenv(IN_JOB, "{}")
    drive(rs.Simulation.from_yaml(OWN), "a", on_ray=False)
    assert "path: own.npz" in Path("a/experiment.yaml").read_text()


# ---- pictures of several runs ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_folders_without_metrics_are_skipped_with_a_message(here, capsys):
    Path("e.yaml").write_text(DIGITS)
    for folder in ("runs/a", "runs/b"):
        assert call("run", "e.yaml", "--folder", folder, "--quiet") == 0
    Path("runs/failed").mkdir()
    Path("runs/failed/experiment.yaml").write_text("# raysim")
    Path("runs/begun").mkdir()
    Path("runs/begun/run.json").write_text('{"status": "failed", "round": 0, "error": "mine (ValueError)"}')
    Path("runs/notes.txt").write_text("mine")
    everything = sorted(map(str, Path("runs").iterdir()))
    capsys.readouterr()
    for command in ("plot", "compare"):
        assert call(command, *everything) == 0
        err = capsys.readouterr().err
        assert len(err.splitlines()) == 3
        assert all(
            name in err for name in ("runs/failed", "runs/notes.txt", "runs/begun", "mine (ValueError)")
        )
    assert call("plot", "runs/failed", "runs/begun") == 2
    assert "runs/begun" in capsys.readouterr().err
    assert call("plot", "runs/a", "runs/nowhere") == 2
    assert "nowhere is not a run's folder: it does not exist" in capsys.readouterr().err
    assert call("plot", "runs/begun") == 2
    assert "has no metrics yet" in capsys.readouterr().err


@pytest.mark.slow
def test_wrong_folders_are_refused_with_the_runs_nearby(here, capsys):
    Path("e.yaml").write_text(DIGITS)
    assert call("run", "e.yaml", "--folder", "several/a") == 0
    for command in ("plot", "compare", "resume"):
        assert call(command, "several") == 2
        assert "several/a." in capsys.readouterr().err
        assert call(command, "several/a/metrics.jsonl") == 2
        assert "It is a file of the run in several/a." in capsys.readouterr().err
