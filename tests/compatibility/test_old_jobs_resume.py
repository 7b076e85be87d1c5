"""The interrupted jobs of each format go on, and run nothing twice. ``sweeps/make.py`` made them."""

import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim.tuning import Regimes, Sweep, sweep
from tests.compatibility.archives import EARLIER, RELEASES, contents, unpack
from tests.support.commands import call

pytestmark = pytest.mark.usefixtures("blank_figures")
LR = "local.optimizer.lr"


def trials(folder):
    """Return the stored runs of a sweep. One that runs again has other seconds."""
    return {(run.key, run.seconds): run for run in Sweep.read(folder).runs}


def stored_values(folder):
    """Return the table that the release itself wrote: the loss by configuration and seed."""
    table = pd.read_parquet(f"{folder}/trials.parquet")
    return {(row["trial"], row["seed"]): row["value"] for row in table.to_dict("records")}


def losses(found):
    """From format 11, sweeps rank by validation examples."""
    return {run.key: run.rows[-1].get("val_loss", run.rows[-1]["loss"]) for run in found.runs}


def resume_sweeps(format):
    done, whole = stored_values("sweeps/stopped"), stored_values("sweeps/sweep")
    before = trials("sweeps/stopped")
    assert losses(Sweep.read("sweeps/stopped").run(resume=True)) == pytest.approx(whole, rel=1e-4)
    assert len(before) == len(done)
    assert before.keys() < trials("sweeps/stopped").keys()

    rng = np.random.default_rng(0)
    x, y = rng.standard_normal((40, 3)).astype(np.float32), rng.integers(0, 2, 40)
    in_python = rs.Simulation(
        data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y),
        partition=rs.partitions.IID(clients=2),
        model=rs.models.Linear(),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=4),
        rounds=2,
    )
    then = stored_values("sweeps/python")
    assert losses(sweep(in_python, {LR: [0.01, 0.1]}, folder="sweeps/python", resume=True)) == then
    before = trials("sweeps/rules")
    sweep("rules.yaml", folder="sweeps/rules", resume=True)
    assert trials("sweeps/rules").keys() == before.keys()

    before, stored = contents("sweeps/sweep"), trials("sweeps/sweep")
    sweep("sweep.yaml", overrides=[f"sweep.over.{LR}=[0.01,0.1,0.5]"], folder="sweeps/sweep", resume=True)
    assert [run.values[LR] for key, run in trials("sweeps/sweep").items() if key not in stored] == [0.5] * 4
    for name in ("sweep.yaml", "trials.jsonl", "best.yaml") if format <= len(EARLIER) else ():
        assert Path(f"sweeps/sweep/earlier-{name}").read_bytes() == before[Path("sweeps/sweep", name)]


def resume_study():
    before = contents("studies/stopped", "run.json")
    study = rs.Study.from_yaml(Path("study.yaml").read_text(), name="study").run("studies/stopped")
    assert before.items() < contents("studies/stopped", "run.json").items()
    for label, tables in study.runs.items():
        files = [f"studies/study/{label}-{seed}/metrics.jsonl" for seed in (0, 1)]
        then = [pd.read_json(file, lines=True)["loss"].iloc[-1] for file in files]
        assert [table["loss"].iloc[-1] for table in tables] == pytest.approx(then, rel=1e-4)


def resume_regimes():
    """From format 11, the runs that were tried are stored as those of a sweep."""
    regimes = Regimes.from_yaml(Path("regimes.yaml").read_text(), name="regimes")
    done = Path("regimes-stopped/tried/trials.jsonl").read_text()
    whole = contents("regimes", "trials.jsonl")
    tables = [regimes.run(folder=folder).table() for folder in ("regimes", "regimes-stopped")]
    pd.testing.assert_frame_equal(*tables, rtol=1e-4)
    assert done
    assert Path("regimes-stopped/tried/trials.jsonl").read_text().startswith(done)
    assert contents("regimes", "trials.jsonl") == whole


def resume_regimes_from_parquet(format):
    before = contents("regimes", "*.parquet"), contents("regimes", "regimes.csv")
    Regimes.from_yaml(Path("regimes.yaml").read_text(), name="regimes").run(folder="regimes")
    assert Path("regimes/tried/trials.jsonl").exists() == (format < 7)  # those chose on test examples
    assert before[0] == contents("regimes", "*.parquet")
    assert list(before[1].values()) == list(contents("regimes", "earlier-regimes.csv").values())


@pytest.mark.slow
@pytest.mark.parametrize("format", range(1, len(RELEASES) + 1))
def test_the_jobs_of_each_format_resume(format, tmp_path, monkeypatch):
    unpack(f"sweeps/{RELEASES[format - 1]}", tmp_path)
    monkeypatch.chdir(tmp_path)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        resume_sweeps(format)
        resume_study()
        if format < 11:
            resume_regimes_from_parquet(format)
        else:
            resume_regimes()
    said = [str(each.message) for each in caught if "An earlier release" in str(each.message)]
    assert len(said) == (6 if format <= len(EARLIER) else 0)  # once for each folder
    assert not said or f"raysim, 0.{format}.0" in said[4]  # a study's runs tell formats 2 and 3 apart

    monkeypatch.setattr("raysim._tools.planning.measure_rounds.calibrate", None)  # it is not measured again
    assert call("plan", "experiment.yaml", "--no-ray", "--calibration", "calibration.json") == 0
    assert call("plan", "experiment.yaml", "model=MLP", "--calibration", "calibration.json") == 2


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:An earlier release")
def test_a_program_that_writes_the_former_default_precision_finds_its_runs(tmp_path, monkeypatch):
    """Records of then do not tell it from one that wrote none."""
    unpack("sweeps/b065dd64", tmp_path)
    monkeypatch.chdir(tmp_path)
    before = trials("sweeps/sweep")
    for overrides in (["execution.precision=float32"], []):
        sweep("sweep.yaml", overrides=overrides, folder="sweeps/sweep", resume=True)
    assert trials("sweeps/sweep").keys() == before.keys()


@pytest.mark.slow
def test_runs_that_may_have_used_tf32_do_not_serve_for_float32(tmp_path):
    experiment = rs.Simulation(
        data=rs.data.Digits(), partition=rs.partitions.IID(2), model=rs.models.Linear(), rounds=1,
        local=rs.Local(rs.optimizers.SGD(0.1), steps=1),
    )  # fmt: skip
    over = {"local.optimizer.lr": [0.1]}
    rs.tuning.sweep(experiment, over, folder=tmp_path / "sweep")
    strict = experiment.replaced({"execution.precision": "float32"})
    with pytest.raises(rs.ConfigError, match="precision was 'auto', and is 'float32' now"):
        rs.tuning.sweep(strict, over, folder=tmp_path / "sweep", resume=True)
    both = rs.tuning.sweep(experiment, {"execution.precision": ["float32", "auto"]}, folder=None)
    assert [run.values["execution.precision"] for run in both.runs] == ["float32", "auto"]
