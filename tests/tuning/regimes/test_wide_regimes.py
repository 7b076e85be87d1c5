"""The field ``regimes.at_once``, on a virtual clock."""

import itertools

import pandas as pd
import pytest

import raysim as rs
from tests.tuning.hardware import told_before_training
from tests.tuning.parts import LR, refused, tiny
from tests.tuning.regimes.speed_up import WIDE, best_rate, read_example, time_search

BLOCK = {"values": [1, 2, 3, 4], "target": 0.1}
FEW = "regimes.seeds=1", "regimes.values=[16, 24, 32, 48]"
SHORT = *FEW, WIDE, "regimes.trials=6"


def trials_of(probe):
    [found] = probe.findings.values()
    return [(value, trial.point) for value, ranked in found.tried.items() for trial in ranked]


def turns(folder, *overrides):
    """On many workers: each width with the number of its runs that start before one of another width does."""
    widths = []
    time_search(read_example(folder, *FEW, *overrides), 64, lambda width, _: widths.append(width) or 1.0)
    return [(width, len(list(runs))) for width, runs in itertools.groupby(widths)]


@pytest.mark.slow
def test_the_values_of_one_field_go_side_by_side_in_two_stages_or_more(tmp_path):
    found = turns(tmp_path, "regimes.at_once=64", "regimes.trials=10")
    assert found[1:5] == [(24, 5), (32, 5), (24, 5), (32, 5)]


@pytest.mark.slow
@pytest.mark.parametrize("changes", [(), (WIDE, f"regimes.over=[{LR}, local.optimizer.eps]")])
def test_the_values_of_a_narrow_search_or_of_several_fields_go_in_turn(tmp_path, changes):
    assert [width for width, _ in turns(tmp_path, "regimes.trials=6", *changes)][:4] == [16, 24, 32, 48]


def test_an_idle_machine_gets_advice():
    job = lambda tell: rs.tuning.regimes(tiny(), **BLOCK, over=[LR], folder=None, tell=tell)
    assert WIDE in told_before_training(job, cores=64)


def test_wrong_widths_are_refused():
    with refused("at_once"):
        rs.tuning.regimes(tiny(), **BLOCK, at_once=0)
    with refused("steps is a grid"):
        rs.tuning.regimes(tiny(), **BLOCK, at_once=6, steps={"log_grid": [0.5, 2, 3]})


@pytest.mark.slow
def test_a_wide_search_keeps_many_workers_busy(tmp_path):
    probe = read_example(tmp_path, WIDE)
    chain = time_search(probe, 64, lambda _, runs: runs)
    assert probe.findings["regimes"].trials / chain > 20
    assert probe.predict(256).local.optimizer.lr == pytest.approx(best_rate(256), rel=0.2)


@pytest.mark.slow
@pytest.mark.usefixtures("blank_figures")
def test_the_trials_depend_on_neither_workers_nor_interruptions(tmp_path, monkeypatch):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # real rounds would not give these curves
    serial = read_example(tmp_path, *SHORT)
    time_search(serial, 1, lambda *_: 1.0)
    parallel = read_example(tmp_path, *SHORT)
    time_search(parallel, 64, lambda width, _: 1 / width, tmp_path / "runs")  # the larger value ends first
    log = tmp_path / "runs/tried/trials.jsonl"
    lines = log.read_text().splitlines(keepends=True)
    lost = lines[::3]
    log.write_text("".join(line for line in lines if line not in lost))
    resumed = read_example(tmp_path, *SHORT)
    assert len(lost) <= time_search(resumed, 1, lambda *_: 1.0, tmp_path / "runs") < 2 * len(lost)
    for probe in (parallel, resumed):
        assert trials_of(probe) == trials_of(serial)
        pd.testing.assert_frame_equal(probe.table(), serial.table())
