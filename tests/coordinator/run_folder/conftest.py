"""Run folders in several places, and runs to damage and resume."""

import shutil

import pytest

from tests.coordinator.run_folder.damage import Bench
from tests.coordinator.run_folder.runs import URL


@pytest.fixture(params=["path", "file", "moody"])
def place(request, tmp_path, moody_storage):
    """A folder on a disk, behind a file URL, and in an object store."""
    return {"path": tmp_path / "run", "file": f"file://{tmp_path}/there", "moody": URL}[request.param]


@pytest.fixture(scope="session")
def bench(tmp_path_factory):
    """Runs of a small experiment that failed, were killed or finished."""
    return Bench(tmp_path_factory.mktemp("damage"))


@pytest.fixture
def copied(tmp_path):
    """Copies a run's folder, for a test to change."""
    return lambda folder: shutil.copytree(folder, tmp_path / "run")


@pytest.fixture
def run(bench, copied):
    """A run that failed after round 5, with checkpoints of rounds 2 and 4."""
    return copied(bench.root / "late")


@pytest.fixture
def outright(bench, copied):
    """The same, killed: its run.json still says "running"."""
    return copied(bench.root / "outright")


@pytest.fixture
def over(tmp_path, bench):
    """A finished run."""
    return shutil.copytree(bench.root / "over", tmp_path / "over")
