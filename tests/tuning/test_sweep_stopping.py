"""Sweeps whose runs end by stop rules: complete, with the numbers that they have alone, however they are run."""

import json

import pandas as pd
import pytest

import raysim as rs
import tuning
from raysim._report.run_scoring import table_to_metric_rows
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, defined, refused, shown, tiny
from tests.tuning.ray_tune.trials import trial_of
from tests.tuning.stacks import RATES, every, held, rates
from tuning.regimes import regimes
from tuning.vectorised import run_all

TARGET = (rs.Stop(target={"accuracy": 0.8}),)


def test_trials_leave_the_stack_when_they_are_over():
    rules = [rs.Stop(patience=2), rs.Stop(target={"loss": 0.9})]
    results = held(every(rates(), rounds=30, evaluate_every=2, stop=rules))
    assert len({result.totals["round"] for result in results}) > 1
    assert all(result.reason for result in results)


def test_a_budget_ends_them_between_two_evaluations_too():
    results = held(every(rates(), evaluate_every=4, stop=[rs.Stop(client_updates=21)]))
    assert [result.metrics["round"].tolist() for result in results] == [[0, 4, 5]] * len(RATES)


def test_trials_that_a_clock_ends_run_one_by_one():
    told = []
    run_all(every(rates(), stop=[rs.Stop(seconds=60.0)]), told.append)
    assert "1 experiment runs by itself: stop.seconds is the time that an experiment takes by itself." in told


def test_a_run_that_ends_early_is_complete(tmp_path):
    told, sim = [], tiny(rounds=40, stop=TARGET)
    found = tuning.sweep(sim, {LR: [0.1, 0.5]}, folder=tmp_path / "s", tell=told.append)
    trials, table = found.trials(), found.table()
    for lr, trial in trials.set_index(LR).iterrows():
        alone = as_swept(sim).replaced({LR: lr}, stop=[rs.Stop(target={"val_accuracy": 0.8})])
        result = alone.run(None)
        assert (trial["rounds_done"], trial["reason"]) == (result.totals["round"], result.reason)
        assert trial["status"] == "finished"
    assert trials["rounds_done"].max() < 40
    assert trials["rounds_done"].nunique() == 2
    assert (table[["stopped", "diverged", "failed"]] == 0).all(axis=None)
    assert "runs ended after different rounds" in shown(found.printed())
    assert any("validation accuracy reached 80.0 % after round" in line for line in told)
    assert any("tokens_seen or sim_seconds, and at: {val_accuracy: 0.8}" in t for t in told)
    pd.testing.assert_frame_equal(
        tuning.sweep(sim, {LR: [0.1, 0.5]}, folder=tmp_path / "s", resume=True).table(), table
    )


def test_the_advice_finds_what_gets_there_first():
    told = []
    options = {"metric": "client_updates", "at": {"accuracy": 0.8}, "tell": told.append}
    found = tuning.sweep(tiny(rounds=40, stop=TARGET), {LR: [0.1, 0.5]}, folder=None, **options)
    assert found.table()["client_updates"].tolist() == [3 * rounds for rounds in found.table()["rounds_done"]]
    assert not any("Runs end at" in line for line in told)


def test_rules_may_be_swept():
    found = tuning.sweep(tiny(), {"stop": [[], {"client_updates": 5}]}, folder=None)
    assert sorted(found.table()["rounds_done"]) == [1, 3]


@pytest.mark.parametrize("seeds", ["0", "0,1"])
def test_a_trial_of_ray_tune_is_done_when_all_its_seeds_are(seeds):
    sim = tiny(rounds=40, stop=TARGET)
    trial = trial_of(defined({LR: [0.5]}, sim, how="tune", reports=8), {"trial": 0, "seeds": seeds, LR: 0.5})
    rows, result = {seed: [] for seed in seeds.split(",")}, {"done": False}
    while not result["done"]:
        result = trial.step()
        for seed, new in json.loads(result["rows"]).items():
            rows[seed] += new
    assert result["status"] == "finished"
    assert result["round"] < 40
    for seed, got in rows.items():
        alone = table_to_metric_rows(trial.definition.simulation({LR: 0.5}, int(seed)).run(None).metrics)
        assert [row["loss"] for row in got] == [row["loss"] for row in alone]
    trial.cleanup()


def test_trials_that_go_on_from_each_other_have_no_rules_of_their_own():
    with refused("pbt.*Leave out Simulation.stop"):
        defined({LR: [0.1, 0.5]}, tiny(stop=TARGET), scheduler="pbt")


def test_regimes_find_the_same_where_runs_end_at_the_target():
    data = rs.data.GaussianRegression(eigenvalues=(1.0, 0.5), examples=200, test=50, noise=0.0)
    sim = tiny(data=data, partition=rs.partitions.IID(clients=1), model=rs.models.Linear(bias=False))
    options = {"values": [2, 4], "target": 0.01, "seeds": 2, "max_rounds": 100, "noise": False}
    options["steps"] = {"log_grid": [0.5, 2, 3]}
    found, whole = (
        regimes(sim.replaced(stop=rules), **options).findings["experiment"]
        for rules in ([rs.Stop(target={"loss": 0.01})], ())
    )
    assert found.best.keys() == whole.best.keys() == {2, 4}
    for value, (lr, rounds, tables) in found.best.items():
        assert lr == whole.best[value][0]
        assert rounds == pytest.approx(whole.best[value][1], rel=1e-5)
        assert all(table["loss"].iloc[-1] <= 0.01 for table in tables)
