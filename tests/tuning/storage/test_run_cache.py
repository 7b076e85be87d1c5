"""A probe that goes on where it was cut off: what was tried is found again, and nothing else is."""

import sys

import pandas as pd
import pytest

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports
from raysim.tuning import Regimes
from tests.support.experiments import arrays
from tests.tuning.fakes import EXPERIMENT, laws, parabola
from tests.tuning.parts import interrupt, refused, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.fixture
def asked(monkeypatch):
    """What is run: fewest rounds to the target at a step size of 0.3, half as many for a batch twice as large."""
    return laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.3, 200 / s.local.batch_size))


def read_log(folder):
    return [line for log in folder.glob("tried/trials.jsonl") for line in log.read_bytes().splitlines()]


def probe(folder, *overrides, values="[1,4]", fresh=False, tell=None):
    short = [f"regimes.values={values}", "regimes.seeds=1", "regimes.max_rounds=400"]
    return Regimes.from_yaml(EXPERIMENT, [*short, *overrides]).run(tell, folder, fresh)


@pytest.mark.slow
def test_nothing_is_run_twice_and_the_findings_are_the_same(asked, tmp_path):
    told = []
    first = probe(tmp_path)
    number = len(asked)
    again = probe(tmp_path, "name=other", "placement.threads=2", tell=told.append)
    assert len(asked) == number > 0
    assert "--fresh" in told[0]
    pd.testing.assert_frame_equal(first.table(), again.table().assign(variant="law"))


@pytest.mark.slow
def test_cut_off_it_takes_the_same_way(asked, monkeypatch, tmp_path):
    whole = probe(tmp_path / "whole")
    number = len(asked)
    with monkeypatch.context() as patch:
        interrupt(patch, call=3)
        with pytest.raises(KeyboardInterrupt):
            probe(tmp_path / "cut")
    pd.testing.assert_frame_equal(probe(tmp_path / "cut").table(), whole.table())
    assert asked[number:] == asked[:number]


@pytest.mark.slow
def test_another_value_tries_only_what_is_new(asked, tmp_path):
    probe(tmp_path, values="[1,2]")
    number = len(asked)
    probe(tmp_path, values="[1,2,4]")
    assert len(asked) > number
    with_three = len(asked)
    alone = probe(None, values="[1,2,4]")
    assert len(asked) - with_three > with_three - number
    assert alone.findings["law"].best.keys() == {1, 2, 4}


@pytest.mark.slow
def test_fresh_tries_all_of_it_anew_and_removes_nothing_else(asked, tmp_path):
    probe(tmp_path)
    (tmp_path / "mine.parquet").write_text("kept")
    (tmp_path / "tried" / "note.txt").write_text("kept")
    number = len(asked)
    probe(tmp_path, fresh=True)
    assert len(asked) == 2 * number
    assert (tmp_path / "mine.parquet").exists()
    assert (tmp_path / "tried" / "note.txt").exists()


@pytest.mark.slow
def test_another_fleet_in_the_same_file_is_tried_anew(asked, tmp_path):
    fleet = tmp_path / "fleet.csv"
    devices = f"devices={{speed: {{name: Column, path: {fleet}, column: speed}}}}"
    trains = []
    for speed in (1, 1, 2):
        fleet.write_text(f"client,speed\n0,{speed}\n")
        asked.clear()
        probe(tmp_path / "runs", devices)
        trains.append(bool(asked))
    assert trains == [True, False, True]


RULE = """
from raysim.parts import Rule, local_update

class Mine(Rule):
    def round(self, clients, server):
        return server.at(server.x_P + 0.9 * clients.mean(local_update, server.x_P))
"""


@pytest.mark.slow
def test_new_names_and_a_new_metric_train_nothing(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # edits come within a second

    def search(*overrides, name="Mine", code=RULE):
        """Return the losses, and the number of runs that were trained."""
        (tmp_path / "late_regimes.py").write_text(code.replace("Mine", name))
        variants = f"{{plain: {{}}, {name}: {{rule: 'late_regimes:{name}'}}}}"
        block = (
            f"regimes: {{values: [4, 8], budget: {{rounds: 2}}, trials: 3, seeds: 1, variants: {variants}}}"
        )
        before, forget = len(read_log(tmp_path / "out")), snapshot_user_imports()
        try:
            found = Regimes.from_yaml(tiny().to_yaml() + block, list(overrides)).run(folder=tmp_path / "out")
        finally:
            forget()
        return found.table()[found.block.metric].tolist(), len(read_log(tmp_path / "out")) - before

    losses, runs = search()
    assert search(name="FedX") == (losses, 0)
    assert search("evaluation.metrics=[MacroF1]", name="FedX") == (losses, 0)
    wider, more = search("regimes.values=[4,8,16]", name="FedX")
    assert 0 < more < runs / 2
    assert search("regimes.values=[4,8,16]", name="FedX") == (wider, 0)  # with runs under both names
    assert search(name="Other", code=RULE.replace("0.9", "0.2"))[0][2:] != losses[2:]
    assert search("evaluation.metrics=[MacroF1]", "regimes.metric=macro_f1", name="FedX")[1] == runs


@pytest.mark.slow
def test_experiments_whose_lines_are_damaged_are_tried_again_once(asked, tmp_path):
    first = probe(tmp_path)
    lines = read_log(tmp_path)
    for i, at in enumerate((10, 300, -200, -1)):
        lines[i] = bytes([*lines[i][:at], lines[i][at] ^ 4, *lines[i][at:][1:]])
    lines[4], lines[-1] = b"", lines[-1][:50]  # the last one was cut short by a kill
    (tmp_path / "tried/trials.jsonl").write_bytes(b"\n".join(lines))
    asked.clear()
    for _ in range(2):
        with pytest.warns(rs.InfrastructureWarning, match="is damaged"):
            pd.testing.assert_frame_equal(probe(tmp_path).table(), first.table())
        assert sum(map(len, asked)) == 6


@pytest.mark.slow
def test_a_search_without_a_result_shows_its_runs(asked, monkeypatch, tmp_path):
    interrupt(monkeypatch, call=2)
    with pytest.raises(KeyboardInterrupt):
        probe(tmp_path)
    assert len(rs.read_report(tmp_path).table.rows) == len(read_log(tmp_path)) > 0


def test_a_disk_that_takes_no_more_is_said(asked, monkeypatch, tmp_path):
    def full(*_, **__):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("tuning.storage.run_log.run_to_json_line", full)
    with refused("No space left on device"):
        probe(tmp_path)
    assert not read_log(tmp_path)
    (tmp_path / "file").write_text("")
    with refused("file"):
        probe(tmp_path / "file")


def test_data_that_exist_in_python_only_are_not_kept(tmp_path):
    with refused(r"data.* Python"):
        rs.tuning.regimes(tiny(data=arrays()), values=[2, 4], budget={"rounds": 1}, folder=tmp_path)
