"""What the release 7c846e47 compared wrongly opens whole and warns; what it compared rightly opens in silence."""

import shutil
import warnings
from pathlib import Path

import pandas as pd
import pytest

import raysim as rs
from tuning.vectorised import run_together

pytestmark = pytest.mark.usefixtures("blank_figures")
SAID = {
    "cut": "another length",
    "cut-rounds": "another length",
    "cut-tuned": "another length",
    "condition": "rule.mu was tuned",
    "layers": "local.layers.0.lr was not tuned",
    "rare": "evaluated in different rounds",
    "stop": "read test examples",
    "losses": "verdict is corrected: the test loss cannot be compared",
    "right": None,
    "right-tuned": None,
}


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/7c846e47-wrong.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


def hearing(said):
    return pytest.warns(UserWarning, match=said) if said else warnings.catch_warnings()


def assert_as_then(table, name):
    then = pd.read_csv(f"{name}.csv", index_col=0).select_dtypes("number").dropna(axis=1)
    then = then.drop(columns=["seconds", "wall_seconds"], errors="ignore")
    assert table[then.columns].to_numpy(float) == pytest.approx(then.to_numpy(float))


def study(name):
    return rs.Study.from_yaml(Path(f"{name}.yaml").read_text(), name=name)


@pytest.mark.parametrize("name", SAID)
def test_a_study(name, monkeypatch):
    with monkeypatch.context() as nothing_runs:
        nothing_runs.setattr("raysim._coordinator.launch.drive", None)
        nothing_runs.setattr(run_together, "run_group", None)
        for how in ("read", "run"):
            with hearing(SAID[name]):
                assert_as_then(getattr(study(name), how)(name).table(), name)
    numbers = lambda each: each.table().drop(columns="seconds", errors="ignore")
    fresh = numbers(study(name).run(name, fresh=True))
    pd.testing.assert_frame_equal(fresh, numbers(study(name).run(None)))
    pd.testing.assert_frame_equal(fresh, numbers(study(name).read(name)))


def test_a_new_variant_beside_old_ones_is_right():
    text = Path("cut.yaml").read_text()
    with hearing("another length"):
        grown = rs.Study.from_yaml(text, ["study.variants.new={}"], "cut").run("cut")
    assert [each.local.optimizer.lr.rounds for each in grown.variants.values()] == [6, 3]


@pytest.mark.parametrize(("name", "said"), [("sweep", "another length"), ("sweep-right", None)])
def test_a_sweep(name, said, monkeypatch):
    monkeypatch.setattr(run_together, "run_group", None)
    with hearing(said):
        assert_as_then(rs.tuning.Sweep.read(name).table(), name)
    with hearing(said):
        resumed = rs.tuning.sweep(f"{name}.yaml", folder=name, resume=True)
    assert_as_then(resumed.table(), name)
    assert resumed.best().local.optimizer.lr.rounds == 6


def test_a_sweep_of_variants_repeats_those_with_rare_evaluations():
    with hearing("repeats 1 run.*evaluate_every"):
        resumed = rs.tuning.sweep("sweep-rare.yaml", folder="sweep-rare", resume=True)
    assert resumed.winners()["bits_up"].nunique() == 1


def test_regimes(monkeypatch):
    probe = lambda: rs.tuning.Regimes.from_yaml(Path("regimes.yaml").read_text(), name="regimes")
    with monkeypatch.context() as nothing_runs, hearing("chosen on test examples; noise or a schedule"):
        nothing_runs.setattr(run_together, "run_group", None)
        assert_as_then(probe().run(folder="regimes").table(), "regimes")
    assert probe().run(folder="regimes", fresh=True).table().equals(probe().run().table())
