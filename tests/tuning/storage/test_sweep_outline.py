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


OWN_RULE = """
import dataclasses
from raysim.parts import Rule, local_update

@dataclasses.dataclass(frozen=True)
class Damped(Rule):
    share: float = 0.9

    def round(self, clients, server):
        return server.at(server.x_P + self.share * clients.mean(local_update, server.x_P))
"""
WITH_OWN_RULE = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
rule: own_for_record:Damped
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 4
stop: [{client_updates: 6}]
sweep: {seeds: 2, %s}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "block"),
    [
        (Sweep, f"search: adaptive, samples: 5, over: [{LR}]"),
        (tuning.VariantSweep, f"over: {{{LR}: [0.1, 0.3]}}, variants: {{a: {{}}, b: {{local.steps: 1}}}}"),
    ],
)
def test_a_reader_gets_all_results_and_only_the_best_experiment_imports_code(
    kind, block, tmp_path, monkeypatch
):
    (tmp_path / "own_for_record.py").write_text(OWN_RULE)
    (tmp_path / "own.yaml").write_text(WITH_OWN_RULE % block)
    found = tuning.sweep(tmp_path / "own.yaml", folder=tmp_path / "s")
    results = lambda each: (
        each.report(),
        each.table("text"),
        each.notes(),
        each.total,
        each.trials().to_csv(),
    )
    expected, best = results(found), found.best().to_yaml()
    assert found.trials()["reason"].all()
    assert "not been tested" not in found.report().verdict
    del sys.modules["own_for_record"]
    with monkeypatch.context() as patch:
        patch.delattr("tuning.search.staged_search.StagedSearch.advance")
        read = kind.read(tmp_path / "s")
        assert results(read) == expected
        assert "own_for_record" not in sys.modules
    assert read.best().to_yaml() == best
    del sys.modules["own_for_record"]
    for file in (tmp_path / "s").rglob("sweep_record.json"):  # as after a kill
        file.unlink()
    assert kind.read(tmp_path / "s").table().equals(found.table())
    assert "own_for_record" not in sys.modules


def test_what_is_no_sweep_is_refused(tmp_path):
    with refused("is not the folder of a study, a sweep"):
        rs.read_report(tmp_path)
    with refused("is not a sweep's folder"):
        Sweep.read(tmp_path)
