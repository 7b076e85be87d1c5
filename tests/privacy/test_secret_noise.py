"""Without a given seed, a private run's noise and sampling come from a key that only its folder has."""

import json
import re
import shutil
import tarfile
from pathlib import Path

import pandas as pd
import pytest
import torch
import yaml
from safetensors.torch import load_file

import raysim as rs
from raysim._core.seeds import AUTO
from raysim._tools.web import standalone_html
from raysim.loggers import MLflow, TensorBoard, WandB
from raysim.tuning import sweep

pytestmark = [pytest.mark.usefixtures("secret_noise", "blank_figures"), pytest.mark.filterwarnings("ignore")]

p, SGD, LR = rs.privacy, rs.optimizers.SGD(0.1), "local.optimizer.lr"
MECHANISMS = {
    "server": {"uplink": [p.GaussianMechanism(1.0)]},
    "client": {"uplink": [p.GaussianMechanism(1.0, at="client")]},
    "adaptive": {"uplink": [p.AdaptiveClip(0.01, noise=1.0)]},
    "examples": {"local": rs.Local(SGD, steps=1, batch_size=8, privacy=p.DPSGD(1.0, noise_multiplier=1.0))},
    "signs": {"rule": rs.rules.MajorityVote(lr=0.01, vote=rs.compressors.DPSign(0.5, 1e-3, 0.1))},
}


def experiment(mechanism="server", **fields):
    plain = {
        "data": rs.data.Digits(),
        "partition": rs.partitions.IID(clients=20),
        "model": rs.models.Linear(),
        "local": rs.Local(SGD, steps=1, batch_size=None),
        "rounds": 3,
    }
    return rs.Simulation(**plain | MECHANISMS.get(mechanism, {}) | fields)


def differs_between_runs(sim):
    return not torch.equal(sim.run(None).x_P, sim.run(None).x_P)


def keys_in(folder):
    files = (file for file in Path(folder).rglob("*") if file.is_file())
    return {key for file in files for key in re.findall(rb'noise_key\W+([0-9a-f]{32})"', file.read_bytes())}


def stop_after_round_1(event):
    if isinstance(event, rs.events.RoundDone) and event.round == 1:
        raise InterruptedError


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_only_a_given_seed_repeats_the_noise(mechanism):
    assert differs_between_runs(experiment(mechanism))
    assert not differs_between_runs(experiment(mechanism, seed=0))


def test_a_run_without_privacy_has_the_seed_0():
    sim = experiment(None, cohort=5, uplink=[p.Clip(1.0)])
    assert torch.equal(sim.run(None).x_P, sim.replaced(seed=0).run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize("selection", [rs.selection.Uniform(), rs.selection.Poisson()])
def test_the_cohorts_are_secret(selection):
    sim = experiment(cohort=10, selection=selection, record="clients")
    results = sim.run(None), sim.run(None)
    first, second = ([each.cohort(round)["client"].tolist() for round in (1, 2, 3)] for each in results)
    assert first != second


@pytest.mark.slow
def test_copies_and_files_keep_that_no_seed_was_given():
    text = experiment(None).to_yaml()
    assert yaml.safe_load(yaml.safe_dump([experiment().seed, yaml.safe_load(text)["seed"]])) == [0, "auto"]
    noise = "uplink=[{name: GaussianMechanism, noise_multiplier: 1}]"
    assert differs_between_runs(rs.Simulation.from_yaml(text, [noise]).replaced({LR: 0.2}).replaced(rounds=1))
    assert not differs_between_runs(rs.Simulation.from_yaml(text, [noise, "seed=0"]))
    assert not differs_between_runs(rs.Simulation.from_yaml(experiment().replaced(seed=0).to_yaml()))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("actors", "has_checkpoint"), [(0, False), pytest.param(1, True, marks=pytest.mark.slow)]
)
def test_a_run_resumes_to_the_same_bits(tmp_path, actors, has_checkpoint, request):
    if actors:
        request.getfixturevalue("ray_session")
    sim = experiment("examples", cohort=10, execution=rs.Execution(block=2), **MECHANISMS["server"])
    with pytest.raises(InterruptedError):
        sim.run(tmp_path / "a", on_event=stop_after_round_1)
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    if not has_checkpoint:
        shutil.rmtree(tmp_path / "b/checkpoints")
    with pytest.raises(rs.ConfigError, match="Leave the seed out again"):
        rs.resume(tmp_path / "b", sim.replaced(seed=0))
    elsewhere = sim.replaced(placement=rs.Placement(actors=actors))
    assert torch.equal(rs.resume(tmp_path / "a").x_P, rs.resume(tmp_path / "b", elsewhere).x_P)


def test_a_run_with_a_known_seed_is_not_taken_for_one_with_secret_noise(tmp_path):
    experiment(seed=0, rounds=1).run(tmp_path)
    with pytest.raises(rs.ConfigError, match="Give that seed again"):
        rs.resume(tmp_path, experiment())
    assert rs.resume(tmp_path, experiment(seed=0)).status == "finished"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["noise at the server", "private examples"])
def test_a_run_of_the_last_release_keeps_its_noise(tmp_path, name):
    with tarfile.open(Path(__file__).parents[1] / "compatibility/runs-9d14b3f8.tar.gz") as archive:
        archive.extractall(tmp_path, [m for m in archive if m.name.startswith(f"./{name}/")], filter="data")
    folder = tmp_path / name / "run"
    sim = rs.Result.read(folder).simulation
    assert sim.seed == 0
    rs.resume(folder, sim.replaced(seed=AUTO, rounds=5))
    end = rs.resume(folder, sim.replaced(seed=AUTO)).x_P
    assert torch.allclose(end, load_file(tmp_path / name / "end.safetensors")["x_P"], atol=1e-5)


@pytest.mark.slow
def test_each_run_of_a_study_has_its_own_key_and_is_reused(tmp_path):
    study = rs.Study("s", {"a": experiment(), "b": experiment(rounds=2)}, seeds=2)
    study.run(tmp_path)
    first, keys = study.curves(), keys_in(tmp_path)
    assert len(keys) == 4
    again = rs.Study("s", study.variants, seeds=2)
    again.run(tmp_path)
    pd.testing.assert_frame_equal(again.curves(), first)
    assert keys_in(tmp_path) == keys
    later = next(tmp_path.rglob("a-1/experiment.yaml")).read_text()
    assert differs_between_runs(rs.Simulation.from_yaml(later))


@pytest.mark.slow
def test_each_run_of_a_sweep_has_its_own_key_and_is_reused(tmp_path, monkeypatch):
    folder = tmp_path / "sweep"
    arguments = experiment(), {LR: [0.1, 0.2]}
    sweep(*arguments, folder=folder, seeds=2)
    lines = [json.loads(line) for line in (folder / "trials.jsonl").read_text().splitlines()]
    keys = {line["replay"]["noise_key"].encode() for line in lines}
    assert len(keys) == 4
    sweep(*arguments, folder=folder, seeds=2, resume=True)
    assert keys_in(folder) == keys
    monkeypatch.setattr(standalone_html, "_embedded_figures", lambda *_: ())  # they take seconds
    standalone_html.write(tmp_path, folder / "dashboard.html")
    holders = {f.name for f in folder.glob("*.*") if any(key in f.read_bytes() for key in keys)}
    assert holders == {"trials.jsonl"}
    assert differs_between_runs(rs.Simulation.from_yaml((folder / "best.yaml").read_text()))


def test_the_checks_compare_runs_with_equal_noise():
    rs.check(experiment())


@pytest.mark.slow
def test_only_the_manifests_have_the_key(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    loggers = TensorBoard("events"), MLflow("mlruns"), WandB(mode="offline")
    result = experiment(loggers=loggers, record="clients").run("runs/a", progress=True)
    for suffix in ("onnx", "safetensors", "pt2"):
        result.save(f"model.{suffix}")
    result.metrics.to_parquet("metrics.parquet")
    standalone_html.write("runs", Path("dashboard.html"))
    Path("shown").write_text(f"{capfd.readouterr()} {result!r} {result.simulation.to_yaml()}")
    (key,) = keys_in("runs")
    holders = {file.name for file in tmp_path.rglob("*") if file.is_file() and key in file.read_bytes()}
    assert holders == {"run.json", "manifest.json"}
