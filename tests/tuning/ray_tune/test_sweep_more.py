"""Sweeps through Ray Tune on a busy cluster, on data that has changed, and on a full disk."""

import os

import numpy as np
import pytest
import ray

import raysim as rs
from raysim import tuning
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, refused, tiny
from tests.tuning.ray_tune.trials import ctrl_c_after

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("blank_figures")]


def test_a_sweep_gives_up_on_a_busy_cluster(ray_session, tmp_path):
    def run(threads, **options):
        placed = tiny(placement=rs.Placement(threads=threads, wait=4))
        return tuning.sweep(placed, {LR: [0.1]}, how="tune", folder=tmp_path / "s", **options)

    other_work, lines = ray.util.placement_group([{"CPU": 2}]), []
    try:
        assert other_work.wait(60)
        with refused("A trial of this sweep needs 3 CPU.*in use for 4 s"):
            run(3, tell=lines.append)
        assert lines[0].startswith("waiting for other work to end (needs 3 CPU")
    finally:
        ray.util.remove_placement_group(other_work)


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Ray Tune leaves its own files open on Ctrl-C
def test_checkpoints_of_other_data_are_not_continued(ray_session, tmp_path):
    """No run has ended, and sweep.yaml does not show the change: only Ray Tune's snapshot is of the old file."""

    def write(seed):
        x = np.random.default_rng(seed).standard_normal((30, 4)).astype(np.float32)
        np.savez(tmp_path / "a.npz", x_train=x, y_train=x.argmax(1), x_test=x, y_test=x.argmax(1))

    experiment, over = tiny(rounds=20), {"data": [rs.data.Npz(str(tmp_path / "a.npz"))]}
    write(0)
    with ctrl_c_after(2), pytest.raises(KeyboardInterrupt):
        tuning.sweep(experiment, over, how="tune", folder=tmp_path / "s")
    assert list(tmp_path.glob("s/tune/*/checkpoint_*"))
    write(1)
    [resumed] = tuning.sweep(experiment, over, how="tune", folder=tmp_path / "s", resume=True).runs
    single = as_swept(experiment).replaced(data=over["data"][0]).run(None).metrics
    assert [row["loss"] for row in resumed.rows] == pytest.approx(single["loss"].tolist())


def test_a_full_disk_stops_the_sweep(ray_session, tmp_path, monkeypatch):
    def refuse(descriptor):
        """Only for the sweep's own log: Tune's logs would otherwise fail first, in Tune's words."""
        if os.path.samestat(os.fstat(descriptor), (tmp_path / "trials.jsonl").stat()):
            raise OSError(28, "No space left on device")

    def fill_the_disk(line):
        if line.startswith("1/"):
            monkeypatch.setattr(os, "fsync", refuse)

    options = {"how": "tune", "chunk": 1, "concurrent": 1, "folder": tmp_path, "tell": fill_the_disk}
    with refused("trials.jsonl cannot be written.*No space left"):
        tuning.sweep(tiny(), {LR: [0.1, 0.2, 0.3]}, **options)
