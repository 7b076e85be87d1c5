"""Sweeps with variants: their tables, their folder, and the command. ``test_judge.py`` checks their numbers."""

from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim.tuning import VariantSweep, sweep
from tests.support.commands import call
from tests.tuning.parts import LR, Brittle, ranked_by, refused, tiny, training

pytestmark = pytest.mark.usefixtures("blank_figures")
TEXT = """
data: {name: Digits, test: 100}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD}, steps: 2, batch_size: 8}
rounds: 3
sweep:
  over: {local.optimizer.lr: [0.01, 0.1]}
  columns: [bits_up]
  variants:
    SGD: {over: {local.optimizer.momentum: [0, 0.9]}}
    Adam / "fast": {local.optimizer: {name: Adam}}
    pair: {local.batch_size: 32, local.optimizer.lr: 0.4, over: {local.optimizer.lr: null}}
"""


@pytest.mark.slow
def test_each_variant_has_its_table_figure_and_winner(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("s.yaml").write_text(TEXT)
    assert call("sweep", "s.yaml") == 0
    assert "the winner of each variant" in capsys.readouterr().out
    found = VariantSweep.read("runs/sweeps/s")
    assert found.table().groupby("variant").size().to_dict() == {"SGD": 4, 'Adam / "fast"': 2, "pair": 1}
    assert found.winners()["val_loss"].is_monotonic_increasing
    assert found.best("pair").local.batch_size == 32
    assert sorted(file.parent.name for file in Path("runs/sweeps/s").glob("*/sweep.png")) == [
        "Adam-fast",
        "SGD",
    ]
    best = rs.run("runs/sweeps/s/best.yaml", None).metrics["val_loss"].iloc[-1]
    assert best == pytest.approx(found.table()["val_loss"].min(), rel=1e-4)
    assert "uplink" in found.table("latex")
    assert call("sweep", "s.yaml", "sweep.variants.SGD.rounds=1") == 2
    assert call("sweep", "--resume", "runs/sweeps/s", "sweep.seeds=2") == 0
    assert len(VariantSweep.read("runs/sweeps/s").runs) == 14
    assert call("sweep", "s.yaml", "--fresh", "sweep.variants.SGD.over.local.optimizer.momentum=[0.5]") == 0
    assert len(VariantSweep.read("runs/sweeps/s").runs) == 5


@pytest.mark.slow
def test_the_curve_is_what_fewer_trials_would_have_found():
    options = {"variants": {"a": {}}, "search": "adaptive", "recheck": 0, "folder": None}
    curve = sweep(tiny(), trials=11, **options).figure().axes[0].lines[0].get_ydata()
    fewer = [sweep(tiny(), trials=n, **options).table()["val_loss"].iloc[0] for n in (1, 4, 8)]
    assert curve[[0, 3, 7]] == pytest.approx(fewer, rel=1e-4)
    assert np.all(np.diff(curve) <= 0)


@pytest.mark.slow
def test_variants_rank_by_what_they_share():
    losses = sweep(tiny(), {LR: [0.1]}, variants={"a": {}, "b": {"loss": "Focal"}}, folder=None)
    assert {ranked_by(each) for each in losses.variants.values()} == {"val_accuracy"}
    tested = tiny(evaluation=rs.Evaluation(test=0.2))
    personal = sweep(
        tested, {LR: [0.1]}, variants={"a": {}, "b": tested.replaced(rule=rs.rules.LocalOnly())}, folder=None
    )
    assert {ranked_by(each) for each in personal.variants.values()} == {"val_client_loss"}
    with refused("Only some variants hold validation examples out"):
        sweep(tiny(), {LR: [0.1]}, variants={"a": {}, "b": {"evaluation.validation": 0.1}}, folder=None)


@pytest.mark.slow
def test_a_failure_is_said_and_the_search_goes_on():
    found = sweep(training(Brittle(lr=0.1, breaks=0.5)), search="adaptive", trials=8, recheck=0, folder=None)
    assert (len(found.failed), len(found.runs)) == (1, 8)
    assert "1 failed" in found.missing()
    with refused("every run of its tuning failed"):
        rs.Study("s", {"a": tiny(model=lambda: 1 / 0)}, tune=True).run(None)


def test_other_files_are_left_alone(tmp_path):
    (tmp_path / "notes.txt").write_text("mine")
    with refused("notes.txt"):
        sweep(tiny(), {LR: [0.1]}, variants={"a": {}}, folder=tmp_path, fresh=True)
    sweep(tiny(), {LR: [0.1]}, folder=tmp_path / "plain")
    with refused("holds a sweep without variants"):
        sweep(tiny(), {LR: [0.1]}, variants={"a": {}}, folder=tmp_path / "plain", resume=True)
    (tmp_path / "variants.json").write_text('{"name": "x", "variants": {"a": "../plain"}}')
    with refused("damaged"):
        VariantSweep.read(tmp_path)


@pytest.mark.slow
def test_behind_a_url(tmp_path):
    options = {
        "variants": {"a": {}, "b": {"rounds": 2}},
        "search": "adaptive",
        "trials": 6,
        "folder": f"file://{tmp_path}/s",
    }
    first, lines = sweep(tiny(), **options), []
    again = sweep(tiny(), **options, resume=True, tell=lines.append)
    assert not lines
    assert again.table().equals(first.table())
    assert VariantSweep.read(options["folder"]).missing() == ""
