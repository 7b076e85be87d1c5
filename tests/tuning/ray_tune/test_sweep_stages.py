"""An adaptive search with ``how: tune`` runs through Ray Tune, and makes the same runs as without it."""

import json
import signal
from unittest import mock

import pandas as pd
import pytest

import raysim as rs
import tuning
from tests.tuning.parts import LR, Brittle, tiny, training
from tuning.ray_tune.result_callbacks import Sink
from tuning.results.progress import SweepProgressReporter

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session")]

SEARCH = {"search": "adaptive", "trials": 8, "recheck": 1, "concurrent": 1}


def outcomes(sweep):
    return {run.key: (run.values, run.status, [row["loss"] for row in run.rows]) for run in sweep.runs}


def reports(folder):
    files = folder.glob("tune/*/result.json")
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


@pytest.mark.parametrize("chunk", [32, 1])
def test_one_actor_serves_all_stages(chunk, tmp_path):
    options = SEARCH | {"chunk": chunk}
    found = tuning.sweep(tiny(), LR, how="tune", folder=tmp_path, **options)
    assert outcomes(found) == outcomes(tuning.sweep(tiny(), LR, folder=None, **options))
    made = reports(tmp_path)
    assert len({report["trial_id"] for report in made}) >= 4
    assert len({report["pid"] for report in made}) == 1
    tuning.sweep(tiny(), LR, how="tune", folder=tmp_path, resume=True, **options)
    assert reports(tmp_path) == made


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Ray Tune leaves its own files open on Ctrl-C
@pytest.mark.parametrize(("trials", "starts"), [(8, 1), (5, 2)], ids=["unchanged", "fewer trials"])
def test_a_stopped_search_continues_the_trials_that_it_still_wants(trials, starts, tmp_path):
    experiment = tiny(rounds=20)
    rounds = []

    def interrupt(self, trial, result, take=Sink.take):
        take(self, trial, result)
        point = trial.config["point"]
        if (point["trial"], point["seeds"]) == (4, "0"):  # the second stage
            rounds.append(result["round"])
            if rounds == [1, 2]:
                signal.raise_signal(signal.SIGINT)

    options = SEARCH | {"trials": trials}
    with mock.patch.object(Sink, "take", interrupt):
        with pytest.raises(KeyboardInterrupt):
            tuning.sweep(experiment, LR, how="tune", folder=tmp_path, **SEARCH)
        found = tuning.sweep(experiment, LR, how="tune", folder=tmp_path, resume=True, **options)
    assert rounds.count(1) == starts
    assert outcomes(found) == outcomes(tuning.sweep(experiment, LR, folder=None, **options))


def test_a_stage_that_began_without_tune_ends_without_it(tmp_path):
    """Earlier releases left such checkpoints with ``how: tune`` too."""
    experiment = tiny(rounds=20)

    def interrupt(self, name, share, runs=1):
        if share == 0.5:
            signal.raise_signal(signal.SIGINT)

    with (
        mock.patch.object(SweepProgressReporter, "report_progress", interrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        tuning.sweep(experiment, LR, folder=tmp_path, **SEARCH)
    assert list(tmp_path.glob(".checkpoints/*"))
    found = tuning.sweep(experiment, LR, how="tune", folder=tmp_path, resume=True, **SEARCH)
    points = [report["config"]["point"] for report in reports(tmp_path)]
    assert min(point["trial"] for point in points if point["seeds"] == "0") == 4
    assert outcomes(found) == outcomes(tuning.sweep(experiment, LR, folder=None, **SEARCH))


def test_the_search_goes_on_after_a_stack_fails():
    experiment = training(Brittle(lr=0.1))
    over = {LR: [0.01, 0.03, 0.1, 0.2, 2.0]}
    found = tuning.sweep(experiment, over, how="tune", folder=None, **SEARCH)
    assert [run.values[LR] for run in found.failed] == [2.0]
    assert outcomes(found) == outcomes(tuning.sweep(experiment, over, folder=None, **SEARCH))


def test_a_tuned_study_has_the_same_table(tmp_path):
    base = tiny(evaluation=rs.Evaluation(validation=0.2))
    variants = {"prox": base.replaced(rule=rs.rules.FedProx(mu=0.1)), "plain": base}

    def table(how):
        study = rs.Study("tuned", variants, 1, tune=SEARCH | {"how": how})
        return study.run(tmp_path / how).table()[["loss", "accuracy"]]

    pd.testing.assert_frame_equal(table("tune"), table("auto"))
    assert len(list((tmp_path / "tune").rglob("tuner.pkl"))) == 2
