"""Sweeps resumed with other values, seeds, trials or rounds: only what is missing runs."""

import os

import pytest
import torch

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.support.commands import call
from tests.support.experiments import as_swept
from tests.tuning.fakes import ended, stored_sweep
from tests.tuning.parts import LR, TEXT, before_training, refused, tiny
from tests.tuning.storage.earlier_release import kept_on_resuming

pytestmark = pytest.mark.usefixtures("blank_figures")

BATCH = "local.batch_size"


@pytest.fixture
def ran(monkeypatch):
    """(step size, seed) of every run that trains."""
    ran = []
    before_training(monkeypatch, lambda stack: ran.extend((s.local.optimizer.lr, s.seed) for s in stack))
    return ran


@pytest.fixture
def s(tmp_path, ran):
    """The folder of a sweep over two step sizes."""
    go(tmp_path / "s", {LR: [0.1, 0.2]})
    ran.clear()
    return tmp_path / "s"


def go(folder, over, experiment=None, **options):
    return tuning.sweep(experiment or tiny(rounds=1), over, folder=folder, **options)


def losses(found):
    """The loss of every run by values and seed."""
    return {(*run.values.values(), run.seed): run.rows[-1]["loss"] for run in found.runs}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("over", "options", "new"),
    [
        ({LR: [0.05, 0.2, 0.1]}, {}, [(0.05, 0)]),
        ({LR: [0.2]}, {}, []),
        ({LR: [0.1, 0.2]}, {"seeds": 2}, [(0.1, 1), (0.2, 1)]),
        ({LR: [0.1, 0.2]}, {"metric": "accuracy"}, []),
        ({LR: [0.1, 0.2], BATCH: [8, 4]}, {}, [(0.1, 0), (0.2, 0)]),
        ({LR: {"choice": [0.1, 0.2]}}, {"samples": 8}, []),
    ],
)
def test_what_has_run_counts_and_the_rest_runs(s, ran, over, options, new):
    found = go(s, over, resume=True, **options)
    assert sorted(ran) == sorted(new)
    whole = go(None, over, **options)
    assert losses(found) == pytest.approx(losses(whole), rel=1e-5)
    assert found.table()[["trial", *over]].equals(whole.table()[["trial", *over]])
    again = Sweep.read(s)
    assert losses(again) == losses(found)
    assert again.best() == found.best()


@pytest.mark.slow
def test_more_samples_add_to_those_before(tmp_path, ran):
    over = {LR: {"log_uniform": [0.01, 1]}}
    go(tmp_path / "s", over, samples=3)
    first = list(ran)
    assert len(go(tmp_path / "s", over, samples=5, resume=True).table()) == 5
    assert len(ran) == len(set(ran)) == 5
    assert ran[:3] == first


@pytest.mark.slow
def test_values_that_were_left_out_are_found_again(s, ran):
    assert len(go(s, {LR: [0.2]}, resume=True).runs) == 1
    assert len(go(s, {LR: [0.1, 0.2]}, resume=True).runs) == 2
    assert ran == []


@pytest.mark.slow
def test_a_field_that_is_varied_later_counts_at_the_value_it_had(s, ran):
    go(s, {BATCH: [8, 4]}, resume=True)
    assert ran == [(0.1, 0)]  # batch 8 has run with the experiment's own step size


@pytest.mark.slow
def test_parts_as_values(tmp_path, ran):
    rules = [rs.rules.Averaging(), rs.rules.FedProx(mu=0.5)]
    go(tmp_path / "s", {"rule": rules})
    ran.clear()
    written = ["Scaffold", {"name": "FedProx", "mu": 0.5}, "Averaging"]
    found = go(tmp_path / "s", {"rule": written}, resume=True)
    assert len(ran) == 1
    assert len(found.table()) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"rule": rs.rules.FedProx(mu=0.1)}, "rule was Averaging, and is FedProx now"),
        ({"model": rs.models.Linear(bias=False)}, "model.bias was True, and is False now"),
    ],
)
def test_what_all_runs_depend_on_is_named(s, ran, fields, said):
    before = (s / "trials.jsonl").read_text()
    with refused(said):
        go(s, {LR: [0.1, 0.2, 0.3]}, tiny(**{"rounds": 1} | fields), resume=True)
    assert ran == []
    assert (s / "trials.jsonl").read_text() == before


@pytest.mark.slow
def test_more_rounds_repeat_finished_runs(s, ran):
    before = (s / "trials.jsonl").read_text()
    with pytest.warns(UserWarning, match=r"rounds was 1\b.* 2\b"):
        found = go(s, {LR: [0.1, 0.2]}, tiny(rounds=2), resume=True)
    assert sorted(ran) == [(0.1, 0), (0.2, 0)]
    assert {run.round for run in found.runs} == {run.round for run in Sweep.read(s).runs} == {2}
    assert (s / "shorter.jsonl").read_text() == before
    with refused(r"rounds was 2\b.* 1\b"):
        go(s, {LR: [0.1, 0.2]}, resume=True)


@pytest.mark.slow
def test_by_command(tmp_path, monkeypatch, ran):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.yaml").write_text(TEXT)
    assert call("sweep", "t.yaml", "rounds=1", "sweep.seeds=1", "--quiet") == 0
    ran.clear()
    more = f"sweep.over.{LR}=[0.01,0.1,1,2]"
    assert call("sweep", "--resume", "runs/sweeps/t", more) == 0
    assert ran == [(2, 0)]
    assert call("sweep", "t.yaml", "rounds=1", "sweep.seeds=2", "--resume") == 0
    assert ran[1:] == [(0.01, 1), (0.1, 1), (1, 1)]
    assert call("sweep", "--resume", "runs/sweeps/t", "model=MLP") == 2


@pytest.mark.slow
@pytest.mark.parametrize("last", ["trials.jsonl", "sweep.yaml"])
def test_a_crash_while_the_folder_changes_leaves_one_sweep_or_the_other(s, monkeypatch, last):
    """Cut off before the runs are rewritten, or between them and sweep.yaml."""
    replace, files = os.replace, {path.name for path in s.iterdir()}

    def cut(source, target, **options):
        if os.path.basename(target) == last:
            raise KeyboardInterrupt
        replace(source, target, **options)

    monkeypatch.setattr("os.replace", cut)
    with pytest.raises(KeyboardInterrupt):
        go(s, {LR: [0.2, 0.1]}, resume=True)
    monkeypatch.undo()
    first = {LR: 0.1 if last == "trials.jsonl" else 0.2}
    assert {run.trial: run.values for run in Sweep.read(s).runs}[0] == first
    found = go(s, {LR: [0.3, 0.1, 0.2]}, resume=True)
    assert [run.trial for run in sorted(found.runs, key=lambda run: run.values[LR])] == [1, 2, 0]
    assert losses(Sweep.read(s)) == losses(found)
    assert {path.name for path in s.iterdir()} == files


@pytest.mark.slow
def test_parts_that_keep_values_in_no_field(tmp_path, ran):
    """Classes without ``@dataclass`` may: two of them are two configurations, also when the sweep goes on."""
    from tests.compatibility.plain_parts import Given, experiment

    over = {"local.optimizer.lr": [0.05]}
    alone = [
        as_swept(experiment(rule=Given(share))).run(None).metrics["loss"].iloc[-1] for share in (0.1, 0.9)
    ]
    both = tuning.sweep(experiment(), {"rule": [Given(0.1), Given(0.9)]}, folder=None, metric="loss")
    assert [run.rows[-1]["loss"] for run in both.runs] == pytest.approx(alone, rel=1e-5)
    go(tmp_path / "s", over, experiment(rule=Given(0.1)), metric="loss")
    assert len(go(tmp_path / "s", over, experiment(rule=Given(0.1)), metric="loss", resume=True).runs) == 1
    with refused("rule"):
        go(tmp_path / "s", over, experiment(rule=Given(0.9)), metric="loss", resume=True)


@pytest.mark.slow
def test_networks_of_the_users_own_as_values(tmp_path, ran):
    """Functions that no file can hold: the sweep is written with their prints, and goes on from Python."""
    from torch import nn

    small = rs.models.Custom(lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10)))
    large = rs.models.Custom(lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.Linear(8, 10)))
    go(tmp_path / "s", {"model": [small]})
    found = go(tmp_path / "s", {"model": [large, small]}, resume=True)
    assert len(ran) == 2
    assert len({run.values["model"] for run in found.runs}) == 2
    assert len(go(tmp_path / "s", {"model": [small, large]}, resume=True).runs) == len(ran) == 2


def test_a_population_takes_no_more_configurations(tmp_path):
    """Its trials go on from each other's models: one that comes later would have missed that."""
    stored_sweep(
        tmp_path, {LR: [0.1, 0.2]}, [ended(0, {LR: 0.1}, [{"round": 1, "loss": 1.0}])], scheduler="pbt"
    )
    with refused("pbt"):
        Sweep.read(tmp_path, [f"sweep.over.{LR}=[0.1,0.2,0.3]"]).run(resume=True)


@pytest.mark.parametrize("scheduler", ["median", "pbt"])
def test_trials_that_a_scheduler_stopped_count_where_parts_exist_in_python_only(tmp_path, scheduler):
    """An earlier release recorded such an experiment, without the fields that came later."""
    net = rs.models.Custom(lambda: torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)))
    sweep = {"over": {LR: [0.1, 0.2]}, "scheduler": scheduler, "experiment": tiny().replaced(model=net)}
    kept = lambda **changes: kept_on_resuming(tmp_path, sweep, changes, stopped={LR: 0.2})
    assert kept() == [(1, "stopped")]
    if scheduler == "median":
        assert kept(over={LR: [0.1, 0.2, 0.3]}) == [(1, "stopped")]
        assert kept(metric="accuracy") == []


@pytest.mark.slow
def test_lists_of_parts_as_values_keep_their_words(tmp_path, ran):
    over = {"uplink": [[], [rs.compressors.TopK(fraction=0.1)]]}
    found = go(tmp_path / "s", over)
    assert "TopK(fraction=0.1" in str(found.runs[1].values["uplink"])
    assert len(go(tmp_path / "s", over | {"uplink": over["uplink"][::-1]}, resume=True).runs) == len(ran) == 2
