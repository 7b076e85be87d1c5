"""How sweeps through Ray Tune end: shared time, a refused metric, missing data, a full disk, Ctrl-C."""

import dataclasses
import gc
import os
import signal
import threading
import time

import pytest

import raysim as rs
import tuning
from tests.tuning.parts import LR, Counting, refused, tiny, training
from tuning.storage.sweep_folder import Folder

pytestmark = pytest.mark.slow


@pytest.mark.sample(2, of="early ends of sweeps")
def test_time_is_shared_by_seeds_and_so_is_a_short_folder(ray_session, tmp_path):
    slow = training(Counting(lr=0.1, pause=0.5, file=str(tmp_path / "starts")), rounds=1)
    begin = time.monotonic()
    with pytest.warns(UserWarning, match="before a trial's last round, so it cannot act"):
        found = tuning.sweep(
            slow, {LR: [0.1]}, scheduler="asha", seeds=3, concurrent=1, folder=tmp_path / "s"
        )
    assert 1.5 <= found.table()["wall_seconds"].iloc[0] <= time.monotonic() - begin
    assert (tmp_path / "s" / "tune" / "0-seed-0-to-2").is_dir()


@pytest.mark.sample(2, of="early ends of sweeps")
def test_a_metric_that_no_run_measures_leaves_nothing_to_go_on_with(ray_session, tmp_path, monkeypatch):
    monkeypatch.setattr("tuning.sweeps.running.try_metric", lambda definition: None)
    with refused(r"^sweep.metric .*'acuracy'.*loss"):
        tuning.sweep(tiny(), {LR: [0.1]}, metric="acuracy", how="tune", folder=tmp_path / "s")
    assert Folder(tmp_path / "s").empty


@pytest.mark.sample(2, of="early ends of sweeps")
def test_missing_data_takes_a_line_and_a_full_disk_stops_the_sweep(ray_session, tmp_path, monkeypatch):
    lost = tiny(data=rs.data.Npz(path=str(tmp_path / "nowhere.npz")))
    [run] = tuning.sweep(lost, {LR: [0.1]}, how="tune", folder=None).runs
    assert "nowhere.npz" in run.error
    assert len(run.error.splitlines()) == 1

    def full(self, *runs):
        raise rs.ConfigError("the disk is full")

    monkeypatch.setattr(Folder, "append", full)
    with refused("the disk is full"):
        tuning.sweep(tiny(), {LR: [0.1, 0.2]}, how="tune", concurrent=1, folder=tmp_path / "s")


@pytest.mark.sample(2, of="early ends of sweeps")
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Ray Tune leaves its own files open on Ctrl-C
def test_ctrl_c_is_no_end(ray_session, tmp_path):
    endless = dataclasses.replace(tiny(), rounds=100_000, evaluate_every=10)
    told = []

    def interrupt():
        while not any((tmp_path / "s" / "tune").glob("*/result.json")) and not told:
            time.sleep(0.2)
        os.kill(os.getpid(), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        tuning.sweep(endless, {LR: [0.1]}, how="tune", reports=1000, concurrent=1, folder=tmp_path / "s")
    told.append(True)
    thread.join()
    assert Folder(tmp_path / "s").runs() == []
    gc.collect()
