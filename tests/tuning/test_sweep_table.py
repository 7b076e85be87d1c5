"""What a sweep's tables say: own columns apart from swept ones, missing seeds, directions; errors in a line."""

import pytest

import raysim as rs
from raysim import tuning
from raysim.tuning import Sweep
from tests.tuning.parts import LR, interrupt, refused, shown, tiny


def test_rounds_may_be_swept():
    found = tuning.sweep(tiny(), {"rounds": [1, 4]}, folder=None)
    for table in (found.table(), found.trials()):
        assert sorted(table["rounds"]) == sorted(table["rounds_done"]) == [1, 4]
    assert found.best().rounds == 4


def test_a_configuration_without_all_its_seeds_is_not_yet_the_best(tmp_path, monkeypatch, blank_figures):
    stacks = interrupt(monkeypatch, call=4)
    with pytest.raises(KeyboardInterrupt):
        tuning.sweep(tiny(), {LR: [0.001, 0.3]}, seeds=2, chunk=1, folder=tmp_path)
    assert [[s.local.optimizer.lr for s in stack] for stack in stacks] == [[0.001], [0.3], [0.001], [0.3]]
    cut = Sweep.read(tmp_path)
    assert cut.table()[LR].tolist() == [0.001, 0.3]  # 0.3 is better, with the seed that it has
    assert cut.table()["loss"].tolist() == sorted(cut.table()["loss"], reverse=True)
    assert "(1 of 2 seeds)" in shown(cut.printed())
    assert "seeds so far" not in cut.best_yaml()
    log = tmp_path / "trials.jsonl"
    log.write_text(log.read_text().splitlines(keepends=True)[1])
    assert ", with 1 of 2 seeds so far\n" in Sweep.read(tmp_path).best_yaml()


@pytest.mark.parametrize(
    ("metric", "mode", "better", "best"),
    [
        ("accuracy", None, "larger", 0.3),
        ("accuracy", "min", "smaller", 0.001),
        ("loss", None, "smaller", 0.3),
    ],
)
def test_the_direction_is_followed_and_said(metric, mode, better, best):
    found = tuning.sweep(tiny(), {LR: [0.001, 0.3]}, metric=metric, mode=mode, folder=None)
    assert f"final validation {metric} ({better} is better)" in shown(found.printed())
    assert found.best().local.optimizer.lr == best


def test_data_that_is_missing_takes_a_line(tmp_path):
    over = {"data": [{"name": "Npz", "path": str(tmp_path / "nowhere.npz")}, rs.data.Digits(test=100)]}
    lines = []
    found = tuning.sweep(tiny(rounds=1), over, folder=None, tell=lines.append)
    [lost] = found.failed
    assert "nowhere.npz" in lost.error
    assert "Traceback" not in lost.error
    assert len(lost.error.splitlines()) == 1


def test_a_number_is_no_experiment():
    with refused(r"experiment must .*got 3"):
        tuning.sweep(3, over={})
