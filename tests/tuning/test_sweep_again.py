"""A second call of ``sweep`` trains the new points, and never mixes experiments."""

import sys
from pathlib import Path

import pytest
from torch import nn

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports
from tests.jobs.study.small import EXPERIMENT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("blank_figures"),
    pytest.mark.filterwarnings("ignore:.*too few examples to hold one out"),
]

LR = "local.optimizer.lr"
BASE = rs.Simulation.from_yaml(EXPERIMENT)
NETWORK = """
import torch
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super(Net, self).__init__()
        torch.manual_seed(0)
        self.layer = nn.Linear(64, 10)

    def forward(self, x):
        return 1.0 * self.layer(x.flatten(1))
"""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)


def stamps(found):
    """What is trained again has other seconds."""
    return {(run.values[LR], run.seconds, run.rows[-1]["loss"]) for run in found.runs}


@pytest.mark.parametrize(
    "options", [{}, {"variants": {"a": {}, "b": {"cohort": 2}}}], ids=["plain", "variants"]
)
def test_a_wider_grid_trains_the_new_points(options):
    first = stamps(rs.tuning.sweep(BASE, {LR: [0.1, 0.4]}, **options))
    assert stamps(rs.tuning.sweep(BASE, {LR: [0.1, 0.4]}, **options)) == first
    wider = stamps(rs.tuning.sweep(BASE, {LR: [0.05, 0.1, 0.4]}, **options))
    assert first < wider
    assert {lr for lr, *_ in wider - first} == {0.05}


@pytest.mark.parametrize("options", [{}, {"variants": {"a": {}}}], ids=["plain", "variants"])
def test_more_rounds_leave_the_shorter_sweep_as_it_is(options):
    short, long = (rs.tuning.sweep(BASE.replaced(rounds=n), {LR: [0.1]}, **options) for n in (2, 4))
    assert (short.folder.name, long.folder.name) == ("sweep", "sweep-2")
    assert stamps(type(short).read(short.folder)) == stamps(short)


def test_another_experiment_gets_another_folder_unless_one_is_named():
    calls = [(BASE, {}), (BASE.replaced(cohort=2), {}), (BASE, {"variants": {"a": {}}})]
    found = [rs.tuning.sweep(each, {LR: [0.1]}, **options) for each, options in calls * 2]
    assert [each.folder.name for each in found] == ["sweep", "sweep-2", "sweep-3"] * 2
    assert list(map(stamps, found[:3])) == list(map(stamps, found[3:]))
    assert rs.read_report("runs/sweeps/sweep") == found[0].report()
    with pytest.raises(rs.ConfigError, match=r"cohort was 4.*fresh=True"):
        rs.tuning.sweep(calls[1][0], {LR: [0.1]}, folder="runs/sweeps/sweep")


@pytest.mark.parametrize("options", [{}, {"variants": {"a": {}}}], ids=["plain", "variants"])
def test_fresh_and_resume_act_on_the_folder_of_their_experiment(options):
    sweep = lambda cohort, **more: rs.tuning.sweep(
        BASE.replaced(cohort=cohort), {LR: [0.1]}, **options, **more
    )
    other, first = sweep(3), sweep(2)
    assert stamps(sweep(2, resume=True)) == stamps(first)
    again = sweep(2, fresh=True)
    assert again.folder == first.folder
    assert stamps(again) != stamps(first)
    assert stamps(type(other).read(other.folder)) == stamps(other)


def test_a_new_metric_costs_no_run_unless_it_ranks():
    first = rs.tuning.sweep(BASE, {LR: [0.1, 0.4]})
    measured = BASE.replaced({"evaluation.metrics": [rs.metrics.MacroF1()]})
    second = rs.tuning.sweep(measured, {LR: [0.1, 0.4]})
    assert stamps(second) == stamps(first)
    assert second.best().evaluation.metrics == measured.evaluation.metrics
    assert (
        rs.tuning.sweep(measured, {LR: [0.1, 0.4]}, metric="macro_f1").table()["val_macro_f1"].notna().all()
    )


@pytest.mark.parametrize("form", ["by its path", "class in a notebook", "network in a notebook"])
def test_a_renamed_class_keeps_its_runs_and_an_edited_one_does_not(form, monkeypatch):
    def sweep(name, factor="1.0"):
        code, lines = NETWORK.replace("Net", name).replace("1.0", factor), []
        forget = snapshot_user_imports()
        if form == "by its path":
            Path("again_net.py").write_text(code)
            experiment = rs.Simulation.from_yaml(EXPERIMENT, [f"model=again_net:{name}"])
        else:
            space = {"__name__": "__main__"}
            exec(code, space)
            assert issubclass(space[name], nn.Module)
            experiment = BASE.replaced(model=space[name] if form.startswith("class") else space[name]())
        try:
            found = rs.tuning.sweep(experiment, {LR: [0.1, 0.4]}, tell=lines.append)
        finally:
            forget()
        assert not any("repeated all rounds" in line for line in lines)
        return found

    first = sweep("Net")
    for _ in range(2):
        assert stamps(sweep("Classifier")) == stamps(first)
    assert sweep("Third", "0.5").table()["val_loss"].tolist() != first.table()["val_loss"].tolist()
