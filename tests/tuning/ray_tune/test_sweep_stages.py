"""An adaptive search with ``how: tune`` runs through Ray Tune, and makes the same runs as without it."""

import json

import pandas as pd
import pytest

import raysim as rs
from raysim import tuning
from tests.tuning.parts import LR, tiny
from tests.tuning.ray_tune.trials import ctrl_c_after

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ray_session", "blank_figures")]

SEARCH = {"search": "adaptive", "trials": 8, "recheck": 1, "concurrent": 1}


def outcomes(sweep):
    return {run.key: (run.values, run.status, [row["loss"] for row in run.rows]) for run in sweep.runs}


def reports(folder):
    files = folder.glob("**/tune/*/result.json")
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # Ray Tune leaves its own files open on Ctrl-C
def test_a_stopped_search_continues_its_trials(tmp_path):
    experiment = tiny(rounds=20)
    is_of_second_stage = lambda point: (point["trial"], point["seeds"]) == (4, "0")
    with ctrl_c_after(2, is_of_second_stage) as rounds:
        with pytest.raises(KeyboardInterrupt):
            tuning.sweep(experiment, LR, how="tune", folder=tmp_path, **SEARCH)
        found = tuning.sweep(experiment, LR, how="tune", folder=tmp_path, resume=True, **SEARCH)
    assert rounds.count(1) == 1
    assert outcomes(found) == outcomes(tuning.sweep(experiment, LR, folder=None, **SEARCH))


def test_one_actor_serves_all_stages_of_a_tuned_study(tmp_path):
    def study(how):
        return rs.Study("tuned", {"plain": tiny()}, 1, tune=SEARCH | {"how": how}).run(tmp_path / how)

    there, here = study("tune"), study("auto")
    pd.testing.assert_frame_equal(there.table()[["loss", "accuracy"]], here.table()[["loss", "accuracy"]])
    assert outcomes(there.tuning) == outcomes(here.tuning)
    made = reports(tmp_path)
    assert len({report["trial_id"] for report in made}) >= 4
    assert len({report["pid"] for report in made}) == 1
    study("tune")
    assert reports(tmp_path) == made
