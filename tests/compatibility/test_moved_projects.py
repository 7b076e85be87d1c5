"""For all data and models, and for every release: a moved project resumes, and its results open without the data."""

import contextlib
import shutil
import sys
import tarfile
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

import raysim as rs
from raysim import tuning
from raysim._core import torchvision_import
from raysim._core.user_code import import_paths
from raysim.data.common import loading, npy_cache
from tests.compatibility import projects
from tests.compatibility.archives import EARLIER
from tests.compatibility.projects import CASES, LABELS, PIXELS, ROWS, scores
from tests.data.image_files import write_cifar
from tests.support.commands import call

HERE = Path(__file__).parent
pytestmark = pytest.mark.filterwarnings("ignore:.*(began on other hardware|this is the global model)")
LARGE = {
    "CIFAR10": "{name: ResNet, depth: 20, groups: 2}",
    "CIFAR100": "{name: DenseNet, growth: 2, blocks: [1, 1], groups: 1}",
}
"""Models that are too large for an archive, on data that need patched checksums."""
IN_PYTHON = {
    "Arrays": lambda: rs.data.Arrays(PIXELS, LABELS, PIXELS, LABELS),
    "TorchDataset": lambda: rs.data.TorchDataset(
        torch.utils.data.TensorDataset(torch.tensor(PIXELS[:, 0, 0] / 255).float(), torch.tensor(LABELS))
    ),
    "DataFrame": lambda: rs.data.Table(ROWS, y="sold", features=("price", "day"), test=ROWS[:6]),
}
MISREAD = {
    "d55aaed": ("marked", "spaced", "book"),
    "0a81547": ("marked", "spaced", "book", "rotated"),
    "2910da0": ("marked", "spaced", "book", "rotated"),
    "210cbca3": ("book",),
}
NO_SHAPES = [("d55aaed", "npz")]  # that release stored one flat vector, and nothing else
EXPORTED = [("today", "categories"), ("210cbca3", "reviews")]


ARCHIVED = {
    "d55aaed": ("marked", "mnist", "npz", "play", "quadratic", "spaced", "teacher"),
    "0a81547": ("arrow", "images", "leaf", "on disk", "own network", "table", "tff", "words"),
    "2910da0": ("categories", "marked", "rotated"),
    "210cbca3": ("book", "corpus", "reviews"),
    "81c7064e": ("by client", "widths"),
    "7c846e47": ("table",),
    "19c3fe13": ("gaussian",),
    "875deda4": ("own network",),
    "b065dd64": ("logistic",),
    "9d14b3f8": ("decoupled", "fashion"),
    "e2b337f7": ("images", "own network", "table"),
}
"""Projects of each release: mostly of the first that had them, and of the last that misread their data."""
ONLY_ARCHIVED = {
    "marked", "spaced", "book", "rotated", "reviews", "fashion", "gaussian", "decoupled", "logistic", "teacher",
}  # fmt: skip
"""Today these store what another project does."""
PROJECTS = [("today", name) for name in (*CASES, *LARGE, *IN_PYTHON) if name not in ONLY_ARCHIVED]
PROJECTS += [(release, name) for release, names in ARCHIVED.items() for name in names]


def in_python(name):
    return rs.Simulation.from_yaml(projects.text_of("Digits", projects.MLP)).replaced(data=IN_PYTHON[name]())


@pytest.fixture
def moved(tmp_path, monkeypatch):
    """Returns the folder of a project after it was moved and renamed. The current folder is a third one."""
    monkeypatch.setenv(npy_cache.FOLDER, str(tmp_path / "copies"))
    monkeypatch.setattr(rs.Result, "save_figures", lambda _: [])  # it would take most of the time
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(import_paths, "added", [])

    def bring(release, name):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        if release != "today":
            with tarfile.open(HERE / f"projects-{release}.tar.gz") as archive:
                archive.extractall(
                    tmp_path, [m for m in archive if m.name.startswith(f"{name}/")], filter="data"
                )
        elif name in IN_PYTHON:
            projects.leave(in_python(name))
        elif name in LARGE:
            data = name.split()[0]
            write = lambda root: write_cifar(root, getattr(torchvision_import.datasets(), data), monkeypatch)
            projects.make(name, write, data, LARGE[name])
        else:
            with said():
                projects.make(name, *CASES[name])
        (tmp_path / "elsewhere").mkdir()
        monkeypatch.chdir(tmp_path / "elsewhere")
        sys.modules.pop("project_nets", None)
        return (tmp_path / name).rename(tmp_path / "new name")

    yield bring
    sys.modules.pop("project_nets", None)


@contextlib.contextmanager
def said():
    """Yields a function that returns the warnings so far."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield lambda: " ".join(str(each.message) for each in caught)


def test_all_data_and_models_have_a_project():
    texts = " ".join(
        [*(text for case in CASES.values() for text in case[1:]), *LARGE, *LARGE.values(), *IN_PYTHON]
    )
    texts += " Loaders"  # projects need arrays to predict on; tests/data/test_loaders.py moves such a run
    texts += " DenseNet121 FedCNN"  # they are large, and read of the data what DenseNet and CNN read
    assert {*rs.data.__all__, *rs.models.__all__} <= set(texts.replace(",", " ").split())


@pytest.mark.slow
@pytest.mark.parametrize(("release", "name"), PROJECTS, ids=str)
def test_a_run(moved, release, name, monkeypatch):
    project = moved(release, name)
    run = project / "runs/run"
    inputs = dict(np.load(project / "then.npz"))
    right = inputs.pop("scores")
    later = inputs.pop("later")

    shutil.copytree(run, project / "runs/longer")
    how = (
        {"simulation": in_python(name).replaced(rounds=2)}
        if name in IN_PYTHON
        else {"overrides": ["rounds=2"]}
    )
    has_other_images = name == "rotated" and name in MISREAD.get(release, ())
    if has_other_images:  # its first rounds differ, so it is refused unless the user accepts that
        monkeypatch.setenv("RAYSIM_REPLAY", "0")
    with said() as warned:
        longer = rs.resume(project / "runs/longer", **how)
    assert ("An earlier release" in warned()) == (release in EARLIER), warned()
    if not has_other_images:  # it continues on the corrected images
        np.testing.assert_allclose(longer.x_P, later, atol=0 if release == "today" else 1e-5)

    shutil.rmtree(project / "data", ignore_errors=True)
    if release == "today" and name != "own network":  # nor are generated data made again
        monkeypatch.setattr(loading, "read", lambda _: pytest.fail("the data were read"))
    again = rs.Result.read(project / "runs/longer")
    np.testing.assert_array_equal(scores(again.model(), inputs), scores(longer.model(), inputs))
    result = rs.Result.read(run)
    assert result.table()["round"].tolist() == [1]
    assert result.plot().axes
    if (release, name) in NO_SHAPES:
        with pytest.raises(rs.DataError, match="network=Net"):
            result.model()
        with said():  # of frozen layers
            result = rs.Result.read(run, network=longer.model())
    np.testing.assert_allclose(scores(result.model(), inputs), right, atol=1e-5, rtol=1e-5)
    with said():  # of what weights alone lack
        result.save("net.safetensors")
    torch.testing.assert_close(load_file("net.safetensors"), result.model().state_dict())
    assert result.weights().keys() <= load_file("net.safetensors").keys()
    if projects.PERSONAL in CASES.get(name, ()):
        torch.testing.assert_close(result.weights("bob"), result.weights(1))
    if "features" in result.data_notes:
        pd.testing.assert_frame_equal(again.predict(ROWS), longer.predict(ROWS))
        ROWS.to_csv("new.csv", index=False)
        assert call("predict", str(run), "new.csv", "--out", "predicted.csv") == 0
    if (release, name) in EXPORTED:  # each takes seconds
        result.save("net.pt2")
        if "input_ids" in inputs:  # a program takes texts of the table's full length
            inputs = {key: np.pad(x, [(0, 0), (0, 8 - x.shape[1])]) for key, x in inputs.items()}
        np.testing.assert_allclose(
            scores(torch.export.load("net.pt2").module(), inputs), right, atol=1e-4, rtol=1e-4
        )
        if "features" in result.data_notes:
            result.save("folder")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "name"),
    [("today", "own network"), ("d55aaed", "spaced"), ("0a81547", "table")],
)
def test_a_study_and_a_sweep(moved, release, name):
    project = moved(release, name)
    study = ["compare", str(project / "study.yaml"), "--folder", str(project / "runs/study")]
    sweep = project / "runs/sweep"
    runs = {file: file.read_bytes() for file in (project / "runs/study").glob("*/run.json")}
    # Clients with layers of their own held out no examples then. Reading needs no such setting.
    as_then = ["evaluation.test=0"] * (release != "today" and projects.PERSONAL in CASES.get(name, ()))
    with said():
        trials = [(run.rows, run.seconds) for run in tuning.Sweep.read(sweep).runs]
        is_misread = name in MISREAD.get(
            release, ()
        )  # then new runs would get other examples, so jobs are refused
        assert call(*study[:2], *as_then, *study[2:], "--seeds", "2") == (2 if is_misread else 0)
        more = tuning.Sweep.read(sweep, ["sweep.seeds=2"])
        if is_misread:
            with pytest.raises(rs.ConfigError, match="--fresh"):
                more.run(resume=True)
            more.run(fresh=True)
        else:
            more.run(resume=True)
            assert str([(run.rows, run.seconds) for run in more.runs[:2]]) == str(trials)
    assert {file: file.read_bytes() for file in runs} == runs
    assert [run.status for run in more.runs] == ["finished"] * 4

    shutil.rmtree(project / "data")
    with said():  # that the data cannot be compared
        assert call(*study, "--ended") == 0
    read = tuning.Sweep.read(sweep)
    pd.testing.assert_frame_equal(read.table(), more.table())
    assert read.figure().axes
    assert read.best_yaml()
