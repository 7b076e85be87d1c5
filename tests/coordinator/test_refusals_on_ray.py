"""Storage that fails during a run in other processes: the error says what is intact, and the run resumes from it."""

import re
import shutil
from pathlib import Path

import pytest

import raysim as rs
from raysim._coordinator.launch import drive
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_folder.writer import write_new_run_files
from raysim._experiment.storage.manifest import CheckpointError
from tests.coordinator import refusing
from tests.coordinator.client_actors import KEPT, on
from tests.support.experiments import digits, same

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session")]


def experiment(**rule):
    return digits(rounds=5, checkpoint_every=1, local=KEPT, rule=refusing.Averaging(**rule), placement=on(1))


def test_a_bucket_that_rejects_a_coordinator_actors_checkpoint(tmp_path):
    sim = experiment()
    here = sim.replaced(placement=rs.Placement())
    url, refuse = f"refusing://{tmp_path}/runs/x", tmp_path / "refuse"
    refuse.write_text("checkpoints/000003")
    with pytest.raises(CheckpointError, match=r"round 3 .* refusing://.*key was revoked") as error:
        drive(sim, url)
    text = str(error.value)
    assert f"{url} has that of round 2" in text
    assert f"raysim resume {url}" in text
    working = Path(re.search(r"It is intact in (\S+) on ", text)[1])
    refuse.unlink()
    expected = here.run(None)
    try:
        assert same(expected, rs.resume(working, here))
        assert same(expected, rs.resume(url, here))
    finally:
        shutil.rmtree(working)


def test_a_full_disk_of_client_actors(tmp_path):
    """Client actors write their clients' rows themselves."""
    full, folder = tmp_path / "full", tmp_path / "run"
    full.touch()
    sim = experiment(full=str(full))
    write_new_run_files(folder, "# Not complete: rule exists in Python only.")
    with pytest.raises(CheckpointError, match=r"round 3 .*No space left.*round 2 is intact"):
        drive_run(sim, folder)
    assert not list(folder.rglob("*.tmp"))
    full.unlink()
    here = sim.replaced(placement=rs.Placement())
    assert same(here.run(None), rs.resume(folder, here))
