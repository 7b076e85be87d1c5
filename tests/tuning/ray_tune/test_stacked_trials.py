"""Trials of Ray Tune that are stacks: their checkpoints, their failures, and their warnings."""

import json

import pandas as pd
import pytest

import raysim as rs
from raysim import tuning
from raysim._experiment.storage.manifest import CheckpointError
from tests.support.experiments import as_swept
from tests.tuning.parts import LR, Brittle, Wary, defined, tiny, training
from tests.tuning.ray_tune.trials import trial_of, trials_by_process
from tests.tuning.stacks import (
    train_in_stacks_of,
)

RATES = [0.03, 0.3, 1e38, 0.1]
STACK = {"trial": 0, "seeds": "0", "stack": "0,1,2,3"}
ADAM = {"local.optimizer": rs.optimizers.Adam(lr=0.1), "local.keep_state": True}
KEPT = {
    "rows of a rule": {"rule": rs.rules.Scaffold(), "cohort": 2},
    "optimisers": ADAM | {"rule": rs.rules.FedAdam(lr=0.05), "evaluate_every": 2},
    "residuals": {"uplink": (rs.compressors.Feedback(rs.compressors.TopK(0.1)),)},
    "a target": {"stop": (rs.Stop(target={"accuracy": 0.5}),)},
    "a budget": {"stop": (rs.Stop(client_updates=17),), "evaluate_every": 3},
}


def plain(rows):
    return pd.DataFrame(rows).drop(columns="seconds")


def require_same_bits(curves, sweep):
    assert sorted(curves) == [run.trial for run in sweep.runs]
    for run in sweep.runs:
        pd.testing.assert_frame_equal(plain(curves[run.trial]), plain(run.rows), check_exact=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "at_once"), list(zip(KEPT.values(), (2, 4, 4, 2, 4), strict=True)), ids=list(KEPT)
)
def test_a_stack_continues_from_every_checkpoint_with_the_same_bits(changes, at_once, tmp_path, monkeypatch):
    train_in_stacks_of(monkeypatch, at_once)
    experiment = as_swept(tiny(rounds=6)).replaced(changes)
    definition = defined({LR: RATES}, experiment, how="tune", reports=3)
    trial, steps = trial_of(definition, STACK), []
    while not steps or not steps[-1]["done"]:
        steps.append({"done": False} | trial.step())
        (folder := tmp_path / str(len(steps))).mkdir()
        trial.save_checkpoint(str(folder))
        trial = trial_of(definition, STACK)
        trial.load_checkpoint(str(folder))
    assert 1 < len(steps) <= 3 * 4 // at_once
    assert trial.step()["runs"] == steps[-1]["runs"]
    curves = {int(number): rows for number, rows in json.loads(steps[-1]["runs"]).items()}
    require_same_bits(curves, tuning.sweep(experiment, {LR: RATES}, folder=None))


def test_a_checkpoint_that_lacks_a_trial_is_refused(tmp_path):
    definition = defined({LR: RATES}, tiny(rounds=4), how="tune")
    trial = trial_of(definition, STACK)
    trial.step()
    trial.save_checkpoint(str(tmp_path))
    next(tmp_path.glob("1/checkpoints/*/server.safetensors")).write_bytes(b"")
    with pytest.raises(CheckpointError, match="no complete checkpoint"):
        trial_of(definition, STACK).load_checkpoint(str(tmp_path))


@pytest.mark.parametrize(
    ("processes", "sizes"), [(1, [6, 2]), (3, [3, 3, 2]), (4, [2, 2, 2, 2]), (float("inf"), [1] * 8)]
)
def test_stacks_are_divided_until_no_process_is_idle(processes, sizes):
    pieces = trials_by_process([6, 2], processes)
    assert [len(piece) for piece in pieces] == sizes
    assert [trial for piece in pieces for trial in piece] == list(range(8))


@pytest.mark.slow
@pytest.mark.filterwarnings("default:beware")
@pytest.mark.parametrize("chunk", [32, 1])
def test_a_warning_of_all_trials_is_shown_once(chunk):
    experiment, lines = training(Wary(lr=0.1), rounds=2), []
    with pytest.warns(UserWarning, match="beware") as caught:
        tuning.sweep(experiment, {LR: [0.1, 0.2]}, seeds=2, folder=None, chunk=chunk)
    [warning] = caught
    tuning.sweep(experiment, {LR: [0.1, 0.2]}, seeds=2, folder=None, chunk=chunk, tell=lines.append)
    assert [line for line in lines if "warning" in line] == [f"warning: {warning.message}"]


@pytest.mark.slow
def test_the_runs_of_a_stack_that_fails_are_repeated_alone(ray_session):
    lines, over = [], {LR: [0.1, 2.0]}
    found = tuning.sweep(
        training(Brittle(lr=0.1)), over, how="tune", concurrent=1, folder=None, tell=lines.append
    )
    assert [run.status for run in found.runs] == ["finished", "failed"]
    assert "broken at 2.0" in found.failed[0].error
    assert sum(line.startswith("2 experiments run one by one") for line in lines) == 1
