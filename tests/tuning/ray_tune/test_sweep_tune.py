"""Sweeps through Ray Tune: the numbers of this process, processes that are kept, crashes, and Ray's own tools."""

import numpy as np
import pytest
from ray import tune

from raysim import tuning
from tests.tuning.parts import LR, Counting, tiny, training

pytestmark = pytest.mark.slow
SOUND = [0.03, 0.1, 0.3]
"""Step sizes that end well; 1e38 diverges, 2 breaks."""


@pytest.fixture(scope="module")
def swept(ray_session, tmp_path_factory):
    """Five configurations, one process at a time; what every start left in a file."""
    root = tmp_path_factory.mktemp("tuned")
    experiment = training(Counting(lr=0.1, file=str(root / "starts")), evaluate_every=2, name="counted")
    over = {LR: [*SOUND, 1e38, 2.0]}
    lines = []
    found = tuning.sweep(
        experiment, over, how="tune", chunk=1, concurrent=1, folder=root / "s", tell=lines.append
    )
    return found, root, lines


def test_the_same_numbers_as_in_this_process(swept):
    found, *_ = swept
    here = tuning.sweep(tiny(evaluate_every=2), {LR: SOUND}, folder=None)
    a, b = (x.curves().query("trial < 3").reset_index(drop=True) for x in (found, here))
    assert a[["trial", "seed", "round"]].equals(b[["trial", "seed", "round"]])
    for column in ("loss", "accuracy", "train_loss"):
        assert np.allclose(a[column], b[column], rtol=1e-4, equal_nan=True)
    assert found.best().local.optimizer.lr == here.best().local.optimizer.lr


def test_one_process_runs_trial_after_trial(swept):
    _, root, _ = swept
    starts = [line.split() for line in (root / "starts").read_text().splitlines()]
    first = [float(lr) for process, lr in starts if process == starts[0][0]]
    assert set(first) == {*SOUND, 1e38, 2.0}


def test_a_crash_is_shown_and_the_others_go_on(swept):
    found, root, lines = swept
    status = found.trials().groupby(LR)["status"].agg(set)
    assert all(status[lr] == {"finished"} for lr in SOUND)
    assert (status[1e38], status[2.0]) == ({"diverged"}, {"failed"})
    shown = [line for line in lines if "failed" in line.splitlines()[0]]
    assert len(shown) == 1
    assert all("broken at 2.0" in line and "parts.py" in line for line in shown)
    assert len(tuning.Sweep.read(root / "s").runs) == 5


def test_rays_own_tools_open_the_folder(swept):
    found, root, _ = swept
    grid = tune.ResultGrid(tune.ExperimentAnalysis(root / "s" / "tune"))
    assert len(grid) == 5
    assert grid.num_errors == 1
    best = grid.get_best_result("val_loss", "min")
    assert best.config["point"][LR] == found.trials().sort_values("value")[LR].iloc[0]
    assert best.metrics["val_loss"] == found.trials()["value"].min()
    assert best.checkpoint is not None
    folders = [p for p in (root / "s" / "tune").iterdir() if p.is_dir()]
    assert len(folders) == 5
    assert sum(len(list(p.glob("events.out.tfevents.*"))) for p in folders) >= 4
    frame = grid.get_dataframe()
    assert set(frame[f"config/point/{LR}"]) == {*SOUND, 1e38}  # what failed has no result to show


def test_resuming_runs_again_what_failed_and_nothing_else(swept, monkeypatch):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # repeated rounds would count as starts
    _, root, _ = swept
    before = (root / "starts").read_text().splitlines()
    again = tuning.Sweep.read(root / "s").run(resume=True)
    new = (root / "starts").read_text().splitlines()[len(before) :]
    assert {line.split()[1] for line in new} == {"2.0"}
    assert len(again.runs) == 5
    assert len(again.failed) == 1
