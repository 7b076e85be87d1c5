"""Sweeps in this process: the same numbers as separate runs, ranked, written, taken up again."""

import json
import math
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.support.commands import call
from tests.support.experiments import as_swept
from tests.tuning.fakes import ended, stored_sweep
from tests.tuning.parts import LR, TEXT, Brittle, refused, shown, tiny, training

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """A folder to work in, with a sweep."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr(warnings, "formatwarning", warnings.formatwarning)  # main sets its own
    Path("tiny.yaml").write_text(TEXT)
    return tmp_path


# ---- numbers ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_equals_separate_runs_with_mean_and_spread_over_seeds():
    got = tuning.sweep(tiny(), {LR: [0.03, 0.3]}, seeds=3, folder=None).table()
    for lr in (0.03, 0.3):
        finals = []
        for seed in (0, 1, 2):
            alone = as_swept(training(rs.optimizers.SGD(lr=lr), seed=seed))
            finals.append(alone.run(None).metrics["loss"].iloc[-1])
        row = got[got[LR] == lr].iloc[0]
        assert row["loss"] == pytest.approx(np.mean(finals), rel=1e-5)
        assert row["loss_sd"] == pytest.approx(np.std(finals, ddof=1), rel=1e-3)
    assert list(got["val_loss"]) == sorted(got["val_loss"])
    assert list(got["runs"]) == [3, 3]


def test_curves_and_trials_hold_every_run():
    got = tuning.sweep(tiny(), {LR: [0.03, 0.3], "local.batch_size": [4, 8]}, folder=None)
    assert got.curves().groupby(["trial", "seed"]).size().tolist() == [4, 4, 4, 4]  # rounds 0 to 3
    trials = got.trials()
    assert trials[[LR, "local.batch_size"]].to_numpy().tolist() == [[0.03, 4], [0.03, 8], [0.3, 4], [0.3, 8]]
    ends = got.curves().groupby("trial")["val_loss"].last()
    assert trials["value"].tolist() == ends.tolist()


def run_of(trial, values, status="finished", seed=0):
    return ended(
        trial, {LR: float(trial)}, [{"round": i, "loss": v} for i, v in enumerate(values)], status, seed
    )


def test_ranking_complete_then_stopped_then_diverged_then_failed(tmp_path):
    runs = [
        *[run_of(1, [2, 0.1], "failed"), run_of(1, [2, 0.1], seed=1)],
        *[run_of(2, [2, math.nan], "diverged"), run_of(2, [2, 0.1], seed=1)],
        *[run_of(3, [2, 0.1], "stopped"), run_of(3, [2, 0.1], seed=1)],
        *[run_of(4, [2, 9.0, 9.0]), run_of(4, [2, 9.0, 9.0], seed=1)],
        *[run_of(5, [2, 8.0, 8.0]), run_of(5, [2, 9.0, 9.0], seed=1)],
        *[run_of(6, [2, 0.3, 0.3], "stopped"), run_of(6, [2, 0.3, 0.3], "stopped", seed=1)],
        *[run_of(7, [2, math.nan], "diverged"), run_of(7, [2, math.nan], "diverged", seed=1)],
    ]
    found = stored_sweep(tmp_path, {LR: [0.5, *map(float, range(1, 8))]}, runs, seeds=2)
    table = found.table()
    assert table["trial"].tolist() == [5, 4, 6, 3, 2, 7, 1]
    text = shown(found.printed())
    assert "0.3000 ± 0.0000 (stopped)" in text
    assert "1 of 2 diverged" in text
    assert "1 of 2 failed" in text


@pytest.mark.slow
def test_divergence_is_a_result_and_ranks_last(here):
    network = tiny(model=rs.models.MLP(hidden=(8,)), rounds=12)
    hot = tuning.sweep(network, {LR: [1e30, 0.1]}, folder="s")
    assert hot.table()[LR].tolist() == [0.1, 1e30]
    assert hot.trials().set_index(LR)["status"].to_dict() == {1e30: "diverged", 0.1: "finished"}
    assert hot.failed == []
    lost = tuning.sweep(network, {LR: [1e30, 1e31]}, folder="t")
    assert not Path("t/best.yaml").exists()
    assert Path("t/sweep.png").exists()
    with refused("Try smaller learning rates"):
        lost.best()


# ---- failures --------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_crash_is_shown_and_the_others_go_on(here):
    lines = []
    broken = training(Brittle(lr=0.1))
    got = tuning.sweep(broken, {LR: [0.1, 2.0, 0.3]}, folder="s", tell=lines.append)
    assert got.trials()["status"].tolist() == ["finished", "failed", "finished"]
    assert "broken at 2.0" in got.failed[0].error
    assert "Traceback" in got.failed[0].error
    said = next(line for line in lines if "failed" in line)
    assert said.startswith("lr=2: failed")
    assert "broken at 2.0" in said
    assert got.best().local.optimizer == Brittle(lr=0.3)
    comments = Path("s/best.yaml").read_text().splitlines()
    assert comments[1].startswith("# Incomplete: no result for 1 of 3 runs (1 failed)")
    assert comments[3].startswith("# Own code: local.optimizer")


# ---- folders ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_command_writes_a_folder_and_its_best_runs(here, capsys):
    assert call("sweep", "tiny.yaml") == 0
    out = capsys.readouterr().out
    assert "6/6" in out
    assert "mean ± standard deviation of 2 seeds" in out
    root = Path("runs/sweeps/tiny")
    assert {p.name for p in root.iterdir()} == {
        *("sweep.yaml", "trials.jsonl", "trials.parquet", "curves.parquet", "best.yaml", "sweep.png"),
        *("progress.json", "report.json", "report.txt", "sweep_record.json"),
    }
    trials = pd.read_parquet(root / "trials.parquet")
    assert sorted(set(trials[LR])) == [0.01, 0.1, 1]
    assert len(pd.read_parquet(root / "curves.parquet")) == 6 * 4
    best = trials.groupby(LR)["loss"].mean().idxmin()
    assert call("run", str(root / "best.yaml"), "--quiet") == 0
    again = pd.read_parquet("runs/tiny-best-1/metrics.parquet")
    one = trials[(trials[LR] == best) & (trials["seed"] == 0)].iloc[0]
    assert again["loss"].iloc[-1] == pytest.approx(one["loss"], rel=1e-5)


@pytest.mark.slow
def test_a_folder_is_not_written_over(here, capsys):
    assert call("sweep", "tiny.yaml", "--quiet") == 0
    before = Path("runs/sweeps/tiny/trials.jsonl").read_text()
    assert call("sweep", "tiny.yaml") == 0
    for options in ([], ["--resume"]):
        assert call("sweep", "tiny.yaml", "model=MLP", *options) == 2
        assert "another sweep" in capsys.readouterr().err
    assert call("sweep", "--resume", "runs/sweeps/tiny") == 0  # nothing left to do: the table again
    assert Path("runs/sweeps/tiny/trials.jsonl").read_text() == before
    assert call("sweep", "tiny.yaml", "rounds=1", "sweep.seeds=1", "--fresh", "--quiet") == 0
    assert pd.read_parquet("runs/sweeps/tiny/trials.parquet")["rounds_done"].tolist() == [1, 1, 1]


@pytest.mark.slow
def test_resuming_runs_what_is_missing_only(here, capsys):
    assert call("sweep", "tiny.yaml", "--quiet") == 0
    file = Path("runs/sweeps/tiny/trials.jsonl")
    lines = file.read_text().splitlines()
    marked = [json.loads(line) | {"seconds": 1234.5} for line in lines[:3]]  # what must survive
    marked[1] |= {"status": "failed", "error": "power cut"}  # which is no result
    torn = lines[3][: len(lines[3]) // 2]
    file.write_text("".join(json.dumps(m) + "\n" for m in marked) + torn)
    assert call("sweep", "--resume", "runs/sweeps/tiny") == 0
    out = capsys.readouterr().out
    assert "6/6" in out
    assert "3/6" in out
    assert "2/6" not in out
    runs = Sweep.read("runs/sweeps/tiny").runs
    assert sorted(run.key for run in runs) == [(t, s) for t in range(3) for s in range(2)]
    assert sum(run.seconds == 1234.5 for run in runs) == 2
    assert {run.status for run in runs} == {"finished"}


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("sweep", "nothing.yaml"), "cannot be read"),
        (("sweep", "--resume", "."), "not a sweep's folder: it has no sweep.yaml"),
        (("sweep", "."), "is a folder"),
        (("sweep", "tiny.yaml", "sweep.metrc=loss"), "Did you mean 'metric'"),
        (("sweep", "plain.yaml"), "has no block `sweep:`"),
    ],
)
def test_mistakes_of_the_command(here, capsys, arguments, said):
    Path("plain.yaml").write_text(TEXT.split("sweep:")[0])
    assert call(*arguments) == 2
    assert said in capsys.readouterr().err


def test_a_sweep_in_which_all_diverge_has_its_exit_code(here):
    over = f"sweep.over={{{LR}: [1e30, 1e31]}}"
    assert call("sweep", "tiny.yaml", over, "model={name: MLP}", "rounds=12", "--folder", "s", "--quiet") == 3
    assert Path("s/sweep.png").exists()


# ---- figures ---------------------------------------------------------------------------------------------------

DRAWN = {LR: {"log_uniform": [0.01, 1]}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("over", "options", "panels"),
    [
        ({LR: [0.1, 1e30]}, {"seeds": 2}, 1),
        ({"rule": ["Averaging", "Scaffold"]}, {}, 1),
        ({LR: [0.1, 1.0], "local.batch_size": [4, 8]}, {"metric": "accuracy"}, 2),  # with its colour bar
        (DRAWN | {"local.batch_size": [4, 8]}, {"samples": 3}, 1),
        (DRAWN | {"local.optimizer.momentum": {"uniform": [0, 0.9]}}, {"samples": 3}, 2),
        ({LR: [0.1, 1.0], "local.batch_size": [4, 8], "local.steps": [1, 2]}, {}, 3),
    ],
)
def test_a_figure_for_every_number_of_fields(over, options, panels):
    figure = tuning.sweep(tiny(rounds=1), over, folder=None, **options).figure()
    assert len(figure.axes) == panels
    figure.draw_without_rendering()


def test_the_line_shows_every_value_and_marks_what_diverged(tmp_path):
    runs = [run_of(1, [2, 0.5]), run_of(2, [2, 0.25]), run_of(3, [2, math.nan], "diverged")]
    panel = stored_sweep(tmp_path, {LR: [0.5, 1.0, 2.0, 3.0]}, runs).figure().axes[0]
    assert panel.lines[0].get_xydata().tolist() == [[1, 0.5], [2, 0.25]]
    assert panel.get_legend_handles_labels()[1] == ["trials", "best: learning rate = 2, 0.2500", "diverged"]
    assert [x for line in panel.lines if line.get_marker() == "X" for x in line.get_xdata()] == [3]
    assert panel.get_xlabel() == "learning rate"


@pytest.mark.parametrize("field", ["cpus_per_actor", "timeout", "wait"])
def test_fields_of_the_placement_that_a_sweep_cannot_use_are_named(field):
    with pytest.warns(UserWarning, match=f"placement.{field} has no effect"):
        tuning.sweep(tiny(placement=rs.Placement(**{field: 2})), {LR: [0.1]}, folder=None)


@pytest.mark.parametrize("how", ["auto", "population"])
def test_a_sweep_goes_to_its_address(how, closed_port):
    there = tiny(placement=rs.Placement(address=f"127.0.0.1:{closed_port}"))
    with refused(f"placement.address.*{closed_port}"):
        tuning.sweep(there, {LR: [0.1, 0.2]}, folder=None, how=how)
