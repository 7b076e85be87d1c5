"""Sweeps through Ray Tune: trials stopped early, populations, and room for actors."""

import json
import re

import numpy as np
import pytest
from ray.tune.execution.tune_controller import TuneController
from ray.tune.experiment import Trial

import raysim as rs
import tuning
from tests.tuning.parts import LR, refused, tiny, training
from tuning.ray_tune import runner

pytestmark = pytest.mark.slow


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "scheduler", [{"name": "asha", "grace": 2, "reduction": 2}, {"name": "median", "grace": 4}]
)
def test_early_stopping_spares_bad_trials(ray_session, scheduler, tmp_path):
    found = tuning.sweep(
        tiny(rounds=12),
        {LR: [0.5, 0.3, 0.001, 0.002, 0.003, 1e38]},
        scheduler=scheduler,
        concurrent=1,
        seeds=2,
        folder=tmp_path / "s",
    )
    table = found.table().set_index(LR)
    assert table.loc[0.5, "rounds_done"] == 12
    assert table.loc[0.5, "stopped"] == 0
    assert (table.loc[[0.002, 0.003], "stopped"] == 2).all()  # both seeds together
    assert (table.loc[[0.002, 0.003], "rounds_done"] < 12).all()
    assert table.loc[1e38, "diverged"] >= 1
    assert found.best().local.optimizer.lr in (0.5, 0.3)


@pytest.mark.slow
def test_a_population_goes_on_from_its_best(ray_session, tmp_path):
    found = tuning.sweep(
        tiny(rounds=6),
        {LR: [1e-4, 0.1, 0.3]},
        scheduler={"name": "pbt", "every": 3, "resample": 0},
        folder=tmp_path / "s",
    )
    assert found.trials()["status"].tolist() == ["finished"] * 3
    assert [[row["round"] for row in run.rows] for run in found.runs] == [list(range(7))] * 3
    runs = {run.trial: run for run in found.runs}
    assert [len(runs[i].history) for i in (1, 2)] == [1, 1]
    # the best's model; a listed value moves to the next
    assert runs[0].history == [[0, {LR: 0.3}], [3, {LR: 0.1}]]
    assert runs[0].rows[:4] == runs[2].rows[:4]
    assert runs[0].rows[4]["loss"] != runs[2].rows[4]["loss"]
    alone = training(rs.optimizers.SGD(lr=1e-4), rounds=6).run(None)
    assert runs[0].rows[-1]["loss"] < alone.metrics["loss"].iloc[-1]


@pytest.mark.slow
def test_a_population_is_compared_only_where_its_clients_are_measured(ray_session):
    personal = tiny(keep=["*bias"], evaluation=rs.Evaluation(test=0.2, every=4), rounds=6)
    found = tuning.sweep(personal, {LR: [0.3, 1e-4]}, scheduler={"name": "pbt", "every": 1}, folder=None)
    runs = {run.trial: run for run in found.runs}
    assert runs[1].rows[:5] == runs[0].rows[:5]  # the better one's, up to the only comparison
    assert {round for run in found.runs for round, _ in run.history} <= {0, 4}


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_checkpoint_that_tune_has_forgotten_is_not_overwritten(ray_session, tmp_path, monkeypatch):
    """Tune loses count like this if PBT asks for a checkpoint while the trial writes the one for its pause."""
    counted = Trial.on_checkpoint

    def without_counting(trial, result):
        counted(trial, result)
        trial.storage.current_checkpoint_index -= 1

    monkeypatch.setattr(Trial, "on_checkpoint", without_counting)
    scheduler = {"name": "pbt", "every": 2}
    tuning.sweep(tiny(rounds=4), {LR: [0.3, 1e-4]}, scheduler=scheduler, folder=tmp_path / "s")
    files = sorted((tmp_path / "s" / "tune").glob("0-*/checkpoint_*/trial.json"))
    rounds = [json.loads(file.read_text())["rounds"] for file in files]
    assert (rounds[0], rounds[-1]) == ([2], [4])


@pytest.mark.slow
def test_trials_over_actors(ray_session, tmp_path):
    placed = tiny(placement=rs.Placement(actors=2, cpus_per_actor=0.5))
    found = tuning.sweep(placed, {LR: [0.3]}, folder=tmp_path / "s")
    here = tuning.sweep(tiny(), {LR: [0.3]}, folder=None)
    assert np.allclose(found.trials()["value"], here.trials()["value"], rtol=1e-5)
    bundles = runner.resources(found.definition).bundles
    assert [b.get("CPU", 0) for b in bundles if b] == [0.5, 0.5]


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
