"""Sweeps through Ray Tune: the numbers of this process, processes that are kept, crashes, and Ray's own tools."""

import logging

import numpy as np
import pytest
from ray import tune

import tuning
from tests.tuning.parts import LR, Counting, tiny, training
from tuning.ray_tune import runner
from tuning.storage.sweep_folder import Folder
from tuning.sweep import Sweep

pytestmark = pytest.mark.slow
SOUND = [0.03, 0.1, 0.3]
"""Step sizes that end well; 1e38 diverges, 2 breaks."""


@pytest.fixture(scope="module")
def swept(ray_session, tmp_path_factory):
    """Five configurations, two seeds each, one process at a time; what every start left in a file."""
    root = tmp_path_factory.mktemp("tuned")
    experiment = training(Counting(lr=0.1, file=str(root / "starts")), evaluate_every=2, name="counted")
    over = {LR: [*SOUND, 1e38, 2.0]}
    lines = []
    found = tuning.sweep(
        experiment, over, seeds=2, how="tune", chunk=1, concurrent=1, folder=root / "s", tell=lines.append
    )
    return found, root, lines


def test_the_same_numbers_as_in_this_process(swept):
    found, *_ = swept
    here = tuning.sweep(tiny(evaluate_every=2), {LR: SOUND}, seeds=2, folder=None)
    a, b = (x.curves().query("trial < 3").reset_index(drop=True) for x in (found, here))
    assert a[["trial", "seed", "round"]].equals(b[["trial", "seed", "round"]])
    for column in ("loss", "accuracy", "train_loss"):
        assert np.allclose(a[column], b[column], rtol=1e-4, equal_nan=True)
    assert found.best().local.optimizer.lr == here.best().local.optimizer.lr


def test_one_process_runs_trial_after_trial_until_one_breaks_it(swept):
    _, root, _ = swept
    starts = [line.split() for line in (root / "starts").read_text().splitlines()]
    assert len(starts) >= 10
    assert len({process for process, _ in starts}) == 2  # a crash in each seed's last trial
    assert {float(lr) for _, lr in starts[: len(starts) // 2]} == {*SOUND, 1e38, 2.0}


def test_a_crash_is_shown_and_the_others_go_on(swept):
    found, root, lines = swept
    status = found.trials().groupby(LR)["status"].agg(set)
    assert all(status[lr] == {"finished"} for lr in SOUND)
    assert (status[1e38], status[2.0]) == ({"diverged"}, {"failed"})
    shown = [line for line in lines if "failed" in line.splitlines()[0]]
    assert len(shown) == 2
    assert all("broken at 2.0" in line and "parts.py" in line for line in shown)
    assert len(Folder(root / "s").runs()) == 10


def test_rays_own_tools_open_the_folder(swept):
    found, root, _ = swept
    tuner = tune.Tuner.restore(str(root / "s" / "tune"), runner.trainable(found.definition))
    grid = tuner.get_results()
    assert len(grid) == 10
    assert grid.num_errors == 2
    best = grid.get_best_result()
    assert best.config["point"][LR] == found.trials().sort_values("value")[LR].iloc[0]
    assert best.metrics["val_loss"] == found.trials()["value"].min()
    assert best.checkpoint is not None
    folders = [p for p in (root / "s" / "tune").iterdir() if p.is_dir()]
    assert len(folders) == 10
    assert sum(len(list(p.glob("events.out.tfevents.*"))) for p in folders) >= 8
    frame = grid.get_dataframe()
    assert set(frame[f"config/point/{LR}"]) == {*SOUND, 1e38}  # what failed has no result to show


def test_resuming_runs_again_what_failed_and_nothing_else(swept, monkeypatch):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # repeated rounds would count as starts
    found, root, _ = swept
    before = (root / "starts").read_text().splitlines()
    again = Sweep(found.definition, root / "s").run(resume=True)
    new = (root / "starts").read_text().splitlines()[len(before) :]
    assert {line.split()[1] for line in new} == {"2.0"}
    assert len(again.runs) == 10
    assert len(again.failed) == 2


def test_a_ray_without_the_hook_for_usage_statistics(monkeypatch):
    """The name is private, so a later Ray may lack it. Tune's messages must still be turned off."""
    monkeypatch.delattr("ray.air._internal.usage.tag_callbacks")
    with runner._silence_tune_logging():
        assert logging.getLogger("ray.tune").level == logging.CRITICAL
