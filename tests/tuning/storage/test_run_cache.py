"""A probe that goes on where it was cut off: what was tried is found again, and nothing else is."""

import signal
import subprocess
import sys
from pathlib import Path

import pandas as pd
import pyarrow.parquet as pq
import pytest
import yaml

import raysim as rs
from raysim._experiment.storage.manifest import file_digest as of_file
from tests.support.experiments import digits
from tests.tuning.fakes import EXPERIMENT, laws, parabola
from tests.tuning.parts import refused
from tuning.regimes import Regimes
from tuning.storage import run_cache
from tuning.storage.run_cache import RunCache
from tuning.vectorised import run_together

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.fixture
def asked(monkeypatch):
    """What is run: fewest rounds to the target at a step size of 0.3, half as many for a batch twice as large."""
    return laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.3, 200 / s.local.batch_size))


def probe(folder, values="[1,4,16]", seeds=2, fresh=False, tell=None):
    overrides = [f"regimes.values={values}", f"regimes.seeds={seeds}"]
    return Regimes.from_yaml(EXPERIMENT, overrides).run(tell, folder, fresh)


def test_nothing_is_run_twice_and_the_findings_are_the_same(asked, tmp_path):
    told = []
    first = probe(tmp_path)
    number = len(asked)
    again = probe(tmp_path, tell=told.append)
    assert len(asked) == number > 0
    assert "--fresh" in told[0]
    pd.testing.assert_frame_equal(first.table(), again.table())
    assert (first.findings["law"].fit is None) == (again.findings["law"].fit is None)


@pytest.mark.parametrize("after", [1, 2, 4])
def test_cut_off_anywhere_it_takes_the_same_way(asked, monkeypatch, tmp_path, after):
    whole = probe(tmp_path / "whole")
    number, ran = len(asked), run_together.run_group

    def interrupted(simulations, *_):
        if len(asked) == number + after:
            raise KeyboardInterrupt
        return ran(simulations)

    with monkeypatch.context() as patch:
        patch.setattr(run_together, "run_group", interrupted)
        with pytest.raises(KeyboardInterrupt):
            probe(tmp_path / "cut")
    pd.testing.assert_frame_equal(probe(tmp_path / "cut").table(), whole.table())
    assert asked[number:] == asked[:number]


def test_another_value_or_seed_tries_only_what_is_new(asked, tmp_path):
    probe(tmp_path, "[1,2]", seeds=1)
    number = len(asked)
    probe(tmp_path, "[1,2,4]", seeds=1)
    assert len(asked) > number
    with_three = len(asked)
    alone = probe(None, "[1,2,4]", seeds=1)
    assert len(asked) - with_three > with_three - number
    assert alone.findings["law"].best.keys() == {1, 2, 4}


def test_fresh_tries_all_of_it_anew_and_removes_nothing_else(asked, tmp_path):
    probe(tmp_path)
    (tmp_path / "mine.parquet").write_text("kept")
    (tmp_path / "tried" / "note.txt").write_text("kept")
    number = len(asked)
    probe(tmp_path, fresh=True)
    assert len(asked) == 2 * number
    assert (tmp_path / "mine.parquet").exists()
    assert (tmp_path / "tried" / "note.txt").exists()


@pytest.fixture
def ran(monkeypatch):
    """Every experiment that runs for real."""
    ran = []

    def run_all(simulations, *given, run_group=run_together.run_group):
        ran.extend(simulations)
        return run_group(simulations, *given)

    monkeypatch.setattr(run_together, "run_group", run_all)
    return ran


@pytest.fixture
def tried(ran, tmp_path):
    """The metrics of one experiment, and the file that keeps them."""
    [metrics] = RunCache(tmp_path).run_all([rate(0.1)])
    [file] = (tmp_path / "tried").glob("*.parquet")
    return metrics, file


def rate(lr, **fields):
    return digits(
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=2, batch_size=8), rounds=2, **fields
    )


def test_metrics_come_back_as_they_were_and_in_order(ran, tmp_path):
    pair = [rate(0.1), rate(0.3)]
    kept = RunCache(tmp_path).run_all(pair)
    back = RunCache(tmp_path).run_all([pair[1], rate(0.2), pair[0]])
    assert [s.local.optimizer.lr for s in ran] == [0.1, 0.3, 0.2]
    pd.testing.assert_frame_equal(back[0], kept[1], check_exact=True)
    pd.testing.assert_frame_equal(back[2], kept[0], check_exact=True)


def test_where_and_under_which_name_it_ran_does_not_matter_and_everything_else_does(ran, tmp_path):
    kept = RunCache(tmp_path)
    kept.run_all([rate(0.1)])
    kept.run_all([rate(0.1, name="other", placement=rs.Placement(threads=2))])
    assert len(ran) == 1
    kept.run_all([rate(0.1, seed=9), rate(0.1).replaced(rounds=3)])
    assert len(ran) == 3


def test_what_a_release_with_other_fields_tried_is_found(ran, tried, tmp_path):
    """It wrote fewer fields, in another order, and named the file after that."""
    _, file = tried
    table = pq.read_table(file)
    [(key, text)] = [(k, v) for k, v in table.schema.metadata.items() if b"experiment" in k]
    tree = yaml.safe_load(text)
    fewer = {name: value for name, value in reversed(tree.items()) if name not in ("loss", "evaluation")}
    pq.write_table(
        table.replace_schema_metadata({key: yaml.safe_dump(fewer, sort_keys=False).encode()}), file
    )
    file.rename(file.with_name(f"{'a' * 24}-{of_file(file)[: run_cache.DIGITS]}.parquet"))
    RunCache(tmp_path).run_all([rate(0.1)])
    assert len(ran) == 1
    RunCache(tmp_path).run_all([rate(0.1, evaluation=rs.Evaluation(test=0.2))])
    assert len(ran) == 2


def test_another_fleet_in_the_same_file_is_tried_anew(ran, tmp_path):
    fleet, kept = tmp_path / "fleet.csv", RunCache(tmp_path)
    devices = rs.Devices(speed=rs.devices.Column(path=str(fleet), column="speed"))
    for speed, runs in ((1, 1), (1, 1), (2, 2)):
        fleet.write_text("client,speed\n" + "".join(f"{i},{speed}\n" for i in range(30)))
        kept.run_all([rate(0.1, devices=devices)])
        assert len(ran) == runs


KILLED = """
import os, signal, sys
from pathlib import Path
import raysim as rs
from raysim._experiment.storage.manifest import file_digest as of_file
from tests.support.experiments import digits
from tuning.vectorised import run_together
from tuning.storage import run_cache

def run_all(simulations, *given, left=[2], run_group=run_together.run_group):
    left[0] -= 1
    os.kill(os.getpid(), signal.SIGKILL) if left[0] < 0 else None
    return run_group(simulations, *given)

run_together.run_group = run_all
local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8)
run_cache.RunCache(Path(sys.argv[1])).run_all([digits(local=local, rounds=2, seed=seed) for seed in range(4)])
"""


@pytest.mark.slow
def test_after_a_kill_only_what_was_in_progress_is_lost(ran, tmp_path):
    root = Path(__file__).parents[3]
    done = subprocess.run([sys.executable, "-c", KILLED, str(tmp_path)], cwd=root, check=False, timeout=200)
    assert done.returncode == -signal.SIGKILL
    assert len(RunCache(tmp_path).run_all([rate(0.1, seed=seed) for seed in range(4)])) == 4
    assert [s.seed for s in ran] == [2, 3]


def another_bit(at):
    """A change of one bit in this byte."""
    return lambda content: bytes([*content[:at], content[at] ^ 4, *content[at:][1:]])


@pytest.mark.parametrize(
    "damage",
    [
        *[another_bit(at) for at in (10, 300, -200, -1)],
        lambda content: content[:50],
        lambda content: b"",
    ],
)
def test_an_experiment_whose_file_is_damaged_is_tried_again_once(ran, tried, tmp_path, damage):
    first, file = tried
    file.write_bytes(damage(file.read_bytes()))
    for _ in range(2):
        [again] = RunCache(tmp_path).run_all([rate(0.1)])
        assert len(ran) == 2
        pd.testing.assert_frame_equal(first.drop(columns="seconds"), again.drop(columns="seconds"))


@pytest.mark.parametrize(
    ("content", "runs"), [(None, 1), (b"", 2), (b"PAR1", 2), (b"PAR1" + b"\xff" * 100 + b"PAR1", 2)]
)
def test_files_of_a_version_without_digests_count_where_they_are_tables(ran, tried, tmp_path, content, runs):
    _, file = tried
    old = file.rename(file.with_name(f"{file.stem.partition('-')[0]}.parquet"))
    if content is not None:
        old.write_bytes(content)
    RunCache(tmp_path).run_all([rate(0.1)])
    assert len(ran) == runs


def test_a_disk_that_takes_no_more_is_said(monkeypatch, tmp_path):
    def full(*_, **__):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("pyarrow.parquet.write_table", full)
    with refused("No space left on device"):
        RunCache(tmp_path).run_all([rate(0.1)])
    assert not list((tmp_path / "tried").iterdir())
    (tmp_path / "file").write_text("")
    with refused("Not a directory"):
        RunCache(tmp_path / "file")


def test_data_that_exist_in_python_only_are_not_kept(tmp_path):
    x, y = rs.data.Digits().load().x_train[:40], rs.data.Digits().load().y_train[:40]
    own = rate(0.1, data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y))
    with refused(r"data.* Python"):
        RunCache(tmp_path).run_all([own])
    assert len(RunCache(None).run_all([own])) == 1
