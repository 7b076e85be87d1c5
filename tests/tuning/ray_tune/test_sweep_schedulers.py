"""Sweeps through Ray Tune: trials stopped early, populations, and room for actors."""

import json
import re
import time

import numpy as np
import pytest
from ray.tune.execution.tune_controller import TuneController
from ray.tune.experiment import Trial

import raysim as rs
from raysim import tuning
from tests.tuning.parts import LR, Wary, refused, tiny, training

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("blank_figures")]


def test_early_stopping_spares_bad_trials(ray_session, tmp_path):
    experiment = training(Wary(lr=0.1), rounds=12)
    over = {LR: [0.5, 0.3, 0.001, 0.002, 0.003, 1e38]}
    options = {"scheduler": {"name": "median", "grace": 4}, "concurrent": 1, "seeds": 2}
    begin = time.monotonic()
    with pytest.warns(UserWarning, match="beware") as caught:
        found = tuning.sweep(experiment, over, folder=tmp_path, **options)
    assert sum("beware" in str(warning.message) for warning in caught) == 1
    table = found.table().set_index(LR)
    assert 0 < table["wall_seconds"].sum() <= time.monotonic() - begin  # seeds share their trial's time
    assert table.loc[0.5, "rounds_done"] == 12
    assert table.loc[0.5, "stopped"] == 0
    assert (table.loc[[0.002, 0.003], "stopped"] == 2).all()  # both seeds together
    assert (table.loc[[0.002, 0.003], "rounds_done"] < 12).all()
    assert table.loc[1e38, "diverged"] >= 1
    assert found.best().local.optimizer.lr in (0.5, 0.3)
    assert len(list(tmp_path.glob("tune/*-seed-0-to-1"))) == 6


def test_a_population_goes_on_from_its_best_where_its_clients_are_measured(
    ray_session, tmp_path, monkeypatch
):
    counted = Trial.on_checkpoint

    def without_counting(trial, result):
        """Tune loses count like this if PBT asks for a checkpoint while the trial writes the one for its pause."""
        counted(trial, result)
        trial.storage.current_checkpoint_index -= 1

    monkeypatch.setattr(Trial, "on_checkpoint", without_counting)
    personal = tiny(keep=["*bias"], evaluation=rs.Evaluation(test=0.2, every=4), rounds=6)
    scheduler = {"name": "pbt", "every": 1, "resample": 0}
    found = tuning.sweep(personal, {LR: [0.3, 1e-4]}, scheduler=scheduler, folder=tmp_path)
    assert found.trials()["status"].tolist() == ["finished"] * 2
    assert [[row["round"] for row in run.rows] for run in found.runs] == [list(range(7))] * 2
    better, worse = found.runs
    assert better.history == [[0, {LR: 0.3}]]
    # It takes the better one's model at the only comparison, and a listed value moves to the next.
    assert worse.history == [[0, {LR: 0.3}], [4, {LR: 1e-4}]]
    assert worse.rows[:5] == better.rows[:5]
    assert worse.rows[6]["client_loss"] != better.rows[6]["client_loss"]
    files = sorted(tmp_path.glob("tune/0-*/checkpoint_*/trial.json"))
    assert len(files) > 1  # no checkpoint has overwritten another
    assert json.loads(files[-1].read_text())["rounds"] == [6]


def test_a_trial_that_is_replaced_while_it_writes_a_checkpoint_runs_to_its_end(
    ray_session, tmp_path, monkeypatch
):
    saved, lost = TuneController._on_saving_result, []

    def slowly(controller, trial, result):
        """The worse trial's checkpoint before the replacement never ends."""
        if trial.config["point"][LR] == 1e-4 and trial.last_result["round"] == 3:
            lost.append(trial)
        else:
            saved(controller, trial, result)

    def after_the_worse(controller, trial, train=TuneController._schedule_trial_train):
        if lost or trial.config["point"][LR] == 1e-4:
            train(controller, trial)
        else:
            again = lambda trial, _: after_the_worse(controller, trial)
            controller._schedule_trial_task(trial, "get_config", on_result=again)

    monkeypatch.setattr(TuneController, "_on_saving_result", slowly)
    monkeypatch.setattr(TuneController, "_schedule_trial_train", after_the_worse)
    scheduler = {"name": "pbt", "every": 3, "resample": 0}
    found = tuning.sweep(
        tiny(rounds=6, checkpoint_every=1), {LR: [1e-4, 0.3]}, scheduler=scheduler, folder=tmp_path / "s"
    )
    assert lost
    assert [(run.status, run.round) for run in found.runs] == [("finished", 6)] * 2


def test_trials_over_actors(ray_session, tmp_path):
    placed = tiny(placement=rs.Placement(actors=2, cpus_per_actor=0.5))
    found = tuning.sweep(placed, {LR: [0.3]}, folder=tmp_path / "s")
    here = tuning.sweep(tiny(), {LR: [0.3]}, folder=None)
    assert np.allclose(found.trials()["value"], here.trials()["value"], rtol=1e-5)


ROOM = [
    ({"actors": 6}, {}, "6 CPUs (6 actors with cpus_per_actor=1), but the cluster has 4."),
    (
        {"actors": 3},
        {"seeds": 2, "scheduler": "asha"},
        "6 CPUs (3 actors with cpus_per_actor=1 for each of 2 seeds, which run together), but the",
    ),
    (
        {"actors": 2, "gpus_per_actor": 0.5, "gpu_backend": "untimed"},  # else the timing says it first
        {},
        "1 GPUs (2 actors with cpus_per_actor=1 and gpus_per_actor=0.5)",
    ),
    ({"threads": 8}, {"how": "tune"}, "8 CPUs (placement.threads=8, sweep.gpus=0), but the cluster has 4"),
]


@pytest.mark.parametrize(("place", "options", "needs"), ROOM)
def test_too_little_room_is_said_at_once(ray_session, monkeypatch, place, options, needs):
    monkeypatch.setattr("ray.tune.Tuner.fit", lambda _: pytest.fail("The trials would wait forever."))
    with refused(re.escape(f"A trial of this sweep needs {needs}")):
        tuning.sweep(tiny(placement=rs.Placement(**place)), {LR: [0.1, 0.2]}, folder=None, **options)
