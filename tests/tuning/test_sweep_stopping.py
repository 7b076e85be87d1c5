"""Sweeps whose runs end by stop rules: complete, with the numbers that they have alone, however they are run."""

import pandas as pd
import pytest

import raysim as rs
from raysim import tuning
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, refused, shown, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")

TARGET = (rs.Stop(target={"accuracy": 0.8}),)


@pytest.mark.slow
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


def test_trials_that_go_on_from_each_other_have_no_rules_of_their_own():
    with refused("pbt.*Leave out Simulation.stop"):
        tuning.sweep(tiny(stop=TARGET), {LR: [0.1, 0.5]}, scheduler="pbt", folder=None)


@pytest.mark.slow
def test_regimes_find_the_same_where_runs_end_at_the_target():
    data = rs.data.GaussianRegression(eigenvalues=(1.0, 0.5), examples=200, test=50, noise=0.0)
    sim = tiny(data=data, partition=rs.partitions.IID(clients=1), model=rs.models.Linear(bias=False))
    options = {"values": [2, 4], "target": 0.01, "seeds": 2, "max_rounds": 100, "noise": False}
    options["steps"] = {"log_grid": [0.5, 2, 3]}
    found, whole = (
        rs.tuning.regimes(sim.replaced(stop=rules), **options).findings["experiment"]
        for rules in ([rs.Stop(target={"loss": 0.01})], ())
    )
    assert found.best.keys() == whole.best.keys() == {2, 4}
    for value, (lr, rounds, tables) in found.best.items():
        assert lr == whole.best[value][0]
        assert rounds == pytest.approx(whole.best[value][1], rel=1e-5)
        assert all(table["loss"].iloc[-1] <= 0.01 for table in tables)
