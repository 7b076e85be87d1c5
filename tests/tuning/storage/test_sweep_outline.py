"""Sweeps read from their folders without their experiments: the same tables, and nothing that is imported."""

import sys
from dataclasses import replace

import pytest
import torch

import raysim as rs
import tuning
from tests.tuning.parts import LR, refused, tiny
from tuning.results import table
from tuning.results.caveats import Verdict
from tuning.storage.sweep_metadata import SweepOutline, read_sweep
from tuning.sweep import Sweep


def printed(folder):
    runs, outline = read_sweep(folder)
    notes = Verdict(runs, outline).caveat_sentences()
    return replace(table.table_with_units(table.summary_table(runs, outline), outline), notes=notes)


@pytest.mark.parametrize(
    "options",
    [
        {"metric": "accuracy", "seeds": 2},
        {"metric": "bits_up", "at": {"loss": 5.0}},
        {"experiment": tiny(rounds=1, evaluation=rs.Evaluation(validation=0.2))},
    ],
)
def test_it_says_what_the_sweep_says(tmp_path, options):
    experiment = options.pop("experiment", tiny(rounds=1))
    over = {
        LR: {"log_uniform": [0.01, 1]},
        "rule": ["Averaging", rs.rules.FedProx(mu=0.1)],
        "local.steps": [1, 2],
    }
    found = tuning.sweep(experiment, over, samples=2, folder=tmp_path, **options)
    runs, outline = read_sweep(tmp_path)
    assert printed(tmp_path) == found.printed()
    assert outline.choice(runs) == found.choice()
    assert outline.spaces == Sweep.read(tmp_path).definition.spaces
    assert (outline.mode, len(outline.seeds)) == (found.definition.mode, len(found.definition.seeds))


def test_a_sweep_from_a_notebook_is_read_too(tmp_path):
    network = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    found = tuning.sweep(tiny(model=network, rounds=1), {LR: [0.1, 0.2]}, folder=tmp_path)
    with refused("not complete"):
        Sweep.read(tmp_path).best()
    assert printed(tmp_path) == found.printed()


def test_one_over_code_of_somebodys_own_is_read_without_running_it(tmp_path, monkeypatch):
    (tmp_path / "own_for_outline.py").write_text(
        "from raysim.models import Linear\nclass Net(Linear): pass\n"
    )
    text = f"""
name: own
data: {{name: Digits, test: 100}}
partition: {{name: IID, clients: 3}}
model: own_for_outline:Net
local: {{optimizer: {{name: SGD, lr: 0.1}}, steps: 2, batch_size: 8}}
rounds: 1
sweep: {{over: {{{LR}: [0.1, 0.2], model: ["own_for_outline:Net", Linear]}}}}
"""
    (tmp_path / "own.yaml").write_text(text)
    found = tuning.sweep(tmp_path / "own.yaml", folder=tmp_path / "s")
    monkeypatch.delitem(sys.modules, "own_for_outline")
    assert printed(tmp_path / "s") == found.printed()
    assert "own_for_outline" not in sys.modules


def test_what_is_no_sweep_is_refused(tmp_path):
    with refused("is not a sweep's folder"):
        read_sweep(tmp_path)
    with refused("has no block `sweep`"):
        SweepOutline.read("name: x")
    tuning.sweep(tiny(rounds=1), {LR: [0.1]}, folder=tmp_path)
    (tmp_path / "trials.jsonl").write_text("")
    with refused(r"No run .*ended"):
        read_sweep(tmp_path)
