"""Sweeps reported from their stored runs, without their experiments: the same report, and no code imported."""

import sys

import pytest
import torch

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.tuning.parts import LR, refused, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")


def require_the_same_report(found):
    """The stored report is removed, so that it is built from the runs."""
    for name in ("report.json", "report.txt"):
        (found.folder / name).unlink()
    built, stored = rs.read_report(found.folder), found.report()
    assert built.text() == stored.text()


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"metric": "accuracy", "seeds": 2},
        {"metric": "bits_up", "at": {"loss": 5.0}},
    ],
)
def test_it_says_what_the_sweep_says(tmp_path, options):
    over = {
        LR: {"log_uniform": [0.01, 1]},
        "rule": ["Averaging", rs.rules.FedProx(mu=0.1)],
        "local.steps": [1, 2],
    }
    found = tuning.sweep(tiny(rounds=1), over, samples=2, folder=tmp_path, **options)
    require_the_same_report(found)


@pytest.mark.slow
def test_a_sweep_from_a_notebook_is_read_too(tmp_path):
    network = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    found = tuning.sweep(tiny(model=network, rounds=1), {LR: [0.1, 0.2]}, folder=tmp_path)
    with refused("not complete"):
        Sweep.read(tmp_path).best()
    require_the_same_report(found)


@pytest.mark.slow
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
    require_the_same_report(found)
    assert "own_for_outline" not in sys.modules


def test_what_is_no_sweep_is_refused(tmp_path):
    with refused("is not the folder of a study, a sweep"):
        rs.read_report(tmp_path)
    with refused("is not a sweep's folder"):
        Sweep.read(tmp_path)
