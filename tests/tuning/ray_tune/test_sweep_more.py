"""Sweeps through Ray Tune that go on with more values or samples, or where Ray's own notes cannot be read."""

import json
import os

import numpy as np
import pytest
import ray

import raysim as rs
from raysim import tuning
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, Counting, refused, tiny, training
from tests.tuning.ray_tune.trials import ctrl_c_after

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("blank_figures")]


@pytest.fixture
def go(ray_session, tmp_path):
    """Runs a sweep in the same folder each time; the step sizes that started."""
    starts = tmp_path / "starts"

    def run(over, resume=True, **options):
        experiment = training(Counting(lr=0.1, file=str(starts)), name="counted")
        starts.write_text("")
        found = tuning.sweep(
            experiment, {LR: over}, folder=tmp_path / "s", resume=resume, concurrent=1, **options
        )
        lines = [line.split() for line in starts.read_text().splitlines()]
        # This process trains only to check stored runs, by repeating their first rounds.
        return found, sorted({float(lr) for process, lr in lines if int(process) != os.getpid()})

    return run


def test_a_sweep_resumes_where_the_notes_of_ray_cannot_be_read(go, tmp_path):
    scheduler = {"name": "asha", "grace": 3}
    first, _ = go([0.1, 0.3, 0.2], resume=False, scheduler=scheduler)
    (tmp_path / "s/tune/tuner.pkl").write_bytes(b"\x80\x04cgone\nThing\n.")  # another release's classes
    log = tmp_path / "s/trials.jsonl"
    *kept, lost = log.read_text().splitlines(keepends=True)
    log.write_text("".join(kept))
    with pytest.warns(UserWarning, match="start again"):
        found, started = go([0.1, 0.3, 0.2], scheduler=scheduler)
    assert started == [json.loads(lost)["values"][LR]]
    assert found.table()["loss"].equals(first.table()["loss"])


def test_more_samples_of_a_search(go):
    pytest.importorskip("optuna")
    space = {"log_uniform": [0.01, 1]}
    first, _ = go(space, resume=False, search="optuna", samples=3)
    found, started = go(space, search="optuna", samples=5)
    assert len(started) == 2
    assert len(found.table()) == 5
    assert {run.values[LR] for run in first.runs} | set(started) == {run.values[LR] for run in found.runs}
    assert go(space, search="optuna", samples=5)[1] == []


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


def test_a_search_asks_for_room_for_its_random_trials_and_then_waits_for_results(ray_session):
    pytest.importorskip("optuna")
    earlier, waiting = set(ray.util.placement_group_table()), []

    def count(line):
        groups = ray.util.placement_group_table().items()
        waiting.append(sum(group["state"] == "PENDING" for id, group in groups if id not in earlier))

    one_at_a_time = tiny(rounds=1, placement=rs.Placement(threads=3))
    over = {LR: {"log_uniform": [0.01, 1]}}
    found = tuning.sweep(one_at_a_time, over, search="optuna", samples=14, folder=None, tell=count)
    assert len(found.table()) == 14
    assert waiting[0] >= 8
    assert max(waiting[-5:]) <= 2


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
    def refuse(_):
        raise OSError(28, "No space left on device")

    def fill_the_disk(line):
        if line.startswith("1/"):
            monkeypatch.setattr(os, "fsync", refuse)

    options = {"how": "tune", "chunk": 1, "concurrent": 1, "folder": tmp_path, "tell": fill_the_disk}
    with refused("trials.jsonl cannot be written.*No space left"):
        tuning.sweep(tiny(), {LR: [0.1, 0.2, 0.3]}, **options)
