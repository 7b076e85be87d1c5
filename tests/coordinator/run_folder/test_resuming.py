"""Which experiments a run continues with: the one that it began with, whatever release wrote it, to any end."""

import json
import shlex
import shutil

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._coordinator import launch
from raysim._experiment.storage import manifest, read_run_folder, result_matching
from raysim._experiment.storage.read_run_folder import read_experiment
from tests.coordinator.run_folder.damage import Killed, experiment
from tests.coordinator.run_folder.damages import unseal
from tests.coordinator.run_folder.runs import edit, flip, refused, without
from tests.support.commands import call
from tests.support.experiments import digits, same


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("\nseed: auto", "\nseed: 1", "seed .*0.* 1"),
        ("rounds: 6", "rounds: 60", "rounds .*6.* 60 .*raysim resume .*rounds=60"),
        ("rounds: 6", "rounds: 5", "rounds .*6.* 5"),
        ("lr: 0.1", "lr: 0.2", "local.optimizer.lr .*0.1.* 0.2"),
        ("noise: 0.1", "noise: 0.2", "data.noise .*0.1.* 0.2"),
        ("fraction: 0.5", "fraction: 0.4", r"uplink\[0\].compressor.fraction .*0.5.* 0.4"),
    ],
)
def test_an_edited_experiment_is_refused_with_the_difference(run, bench, tmp_path, old, new, said):
    early = shutil.copytree(bench.root / "early", tmp_path / "early")  # without a checkpoint
    for folder in (run, early):
        text = (folder / "experiment.yaml").read_text()
        assert old in text
        (folder / "experiment.yaml").write_text(text.replace(old, new))
        with refused(said):
            rs.resume(folder)
    with pytest.warns(UserWarning, match="last checkpoint"), pytest.warns(UserWarning, match=said):
        result = rs.Result.read(run)
    with refused("have changed"):
        _ = result.simulation


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"model": rs.models.MLP(hidden=(3,))}, "model .*Linear.* MLP"),
        ({"uplink": ()}, "uplink"),
        ({"cohort": None}, "cohort .*3.* None"),
        ({"probes": (rs.probes.Drift(),)}, "probes"),
    ],
)
def test_another_experiment_is_refused_with_the_difference(run, fields, said):
    with refused(said):
        rs.resume(run, experiment(**fields))


def test_a_refused_resume_changes_nothing(run):
    flip(run / "checkpoints/000004/server.safetensors", -1)
    before = {f: f.read_bytes() for f in run.rglob("*") if f.is_file()}
    for place in (run, f"file://{run}"):
        with refused("seed .*0.* 1"):
            rs.resume(place, experiment(seed=1))
    assert {f: f.read_bytes() for f in run.rglob("*") if f.is_file()} == before


def test_free_to_change_are_the_placement_the_name_and_how_often_it_is_saved(run, bench):
    free = {"placement": rs.Placement(timeout=9.0), "execution": rs.Execution(form="loop")}
    assert same(rs.resume(run, experiment(name="other", checkpoint_every=3, **free)), bench.ends["late"])


def test_names_of_layers_keep_their_order(over):
    """With sorted keys the bias would get the first of the weights."""
    right, file = rs.Result.read(over).weights(), over / "model.json"
    shapes = json.loads(file.read_text())["parameters"]
    for others in (dict(reversed(shapes.items())), {"a": [3]}):
        edit(file, lambda facts, others=others: facts | {"parameters": others})
        weights = rs.Result.read(over).weights()
        assert list(weights) == list(right)
        assert all(torch.equal(weights[name], right[name]) for name in right)


def test_edited_names_of_layers_in_a_run_of_an_earlier_release(tmp_path):
    """That release wrote a digest into model.json."""
    shapes = {"weight": [2, 3], "bias": [2]}
    digest = manifest.digest({"parameters": list(shapes.items())})
    for stored in (shapes, {"weight": [3, 2], "bias": [2]}):
        (tmp_path / "model.json").write_text(json.dumps({"parameters": stored, "digest": digest}))
        assert read_run_folder.read_layer_names(tmp_path, 8) == (shapes if stored is shapes else {})


def test_the_advised_command_works_for_a_name_with_spaces(bench, tmp_path, capsys):
    run = shutil.copytree(bench.root / "late", tmp_path / "my runs" / "a b")
    (run / "run.json").write_text("[]")
    assert call("resume", str(run)) == 2
    advice = capsys.readouterr().err.rpartition("then: raysim ")[2]
    (run / "run.json").unlink()
    assert call(*shlex.split(advice)) == 0


# ---- other rounds and stop rules -------------------------------------------------------------------------------------


def test_a_longer_run_that_is_killed_continues_to_its_new_end(over, bench):
    def watch(event):
        if event["kind"] == "checkpoint" and event["round"] == 7:
            raise Killed

    with pytest.raises(Killed):
        launch.resume(over, experiment(rounds=8, checkpoint_every=1), watch=watch)
    with refused("7 rounds"):
        rs.resume(over, experiment(rounds=6))
    assert same(rs.resume(over), bench.ends["over"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "first", "then"),
    [
        ("file://{}", {"rounds": 6}, {"rounds": 20, "stop": (rs.Stop(client_updates=70),)}),
        ("{}", {"rounds": 9, "stop": (rs.Stop(client_updates=30),)}, {"stop": ()}),
        ("{}", {"rounds": 30, "stop": (rs.Stop(client_updates=30),)}, {"rounds": 9, "stop": ()}),
        ("{}", {"rounds": 6, "keep": ("*bias",), "evaluation": rs.Evaluation(test=0.2)}, {"rounds": 9}),
    ],
)
def test_running_the_updated_file_gives_the_same_model(tmp_path, place, first, then):
    folder, sim = place.format(tmp_path), digits(evaluate_every=4, **first)
    sim.run(folder)
    longer = rs.resume(folder, sim.replaced(**then))
    again = rs.run(read_experiment(folder), None)
    assert torch.equal(longer.x_P, again.x_P)
    assert longer.totals == again.totals
    assert rs.Result.read(folder).simulation == again.simulation


def batch_normalised():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 10))


@pytest.mark.slow
def test_the_file_is_updated_if_parts_exist_in_python_only(tmp_path):
    sim = digits(
        model=lambda: batch_normalised(),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2),
        evaluation=rs.Evaluation(statistics="reestimated"),
        evaluate_every=4,
        rounds=6,
    )
    longer = sim.replaced(rounds=9)
    sim.run(tmp_path)
    assert torch.equal(rs.resume(tmp_path, longer).x_P, longer.run(None).x_P)
    assert result_matching.changed_fields(read_experiment(tmp_path), longer) == []


@pytest.mark.slow
def test_patience_counts_scheduled_evaluations_alone(tmp_path):
    """Evaluations 4, 8, ... 36 are nine. That of round 10, where the run first ended, does not count."""
    constant = rs.Local(optimizer=rs.optimizers.SGD(lr=1e-12), steps=1, batch_size=8)
    sim = digits(local=constant, evaluate_every=4, rounds=100, stop=(rs.Stop(patience=9),))
    assert sim.run(None).totals["round"] == 36
    sim.replaced(rounds=10).run(tmp_path)
    assert rs.resume(tmp_path, overrides=["rounds=100"]).totals["round"] == 36


@pytest.mark.slow
def test_a_schedule_that_reaches_zero_before_the_new_end_is_a_warning(tmp_path):
    cosine = rs.optimizers.SGD(lr=rs.optimizers.Cosine(lr=0.1, rounds=3))
    local = rs.Local(optimizer=cosine, epochs=1, batch_size=8)
    for name, changes in {
        "local.optimizer": {"local": local},
        "rule.server": {"rule": rs.rules.Averaging(cosine)},
    }.items():
        digits(rounds=3, **changes).run(tmp_path / name)
        with pytest.warns(UserWarning, match=rf"{name}\.lr .*round 3"):
            rs.resume(tmp_path / name, overrides=["rounds=5"])


@pytest.mark.slow
def test_a_run_that_has_ended_by_its_new_stop_rules_keeps_its_file(tmp_path):
    """With the new target, running the file again would end after round 1."""
    digits(rounds=4).run(tmp_path)
    text = read_experiment(tmp_path)
    assert rs.resume(tmp_path, overrides=["rounds=9", "stop=[{target: {loss: 2.2}}]"]).totals["round"] == 4
    assert read_experiment(tmp_path) == text
    assert rs.Result.read(tmp_path).totals["round"] == 4
    assert rs.resume(tmp_path, overrides=["rounds=6", "stop=[]"]).totals["round"] == 6
    assert rs.Result.read(tmp_path).simulation.rounds == 6


# ---- runs of other versions ------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_run_without_digests_continues(run, over, bench):
    for folder in (run, over):
        unseal(folder)
        edit(folder / "run.json", without("metrics", "origin", "digest", "files"))
    assert same(rs.resume(run), bench.ends["late"])
    assert same(rs.resume(over, experiment(rounds=8)), bench.ends["over"])
    assert "origin" in json.loads((over / "checkpoints/000008/manifest.json").read_text())
    with refused("8 rounds"):
        rs.resume(over)
    assert same(rs.resume(over, experiment(rounds=9)), experiment(rounds=9).run(None))


def test_an_experiment_of_a_later_version(run):
    text = (run / "experiment.yaml").read_text()
    wrote = text.replace(text.split()[2], "99.1,", 1)
    (run / "experiment.yaml").write_text(f"{wrote}later: 3\n")
    said = r"run/experiment\.yaml .*'later'.*raysim 99\.1"
    with refused(said):
        rs.resume(run)
    with pytest.warns(UserWarning, match="last checkpoint"), pytest.warns(UserWarning, match=said):
        assert rs.Result.read(run).model()
