"""The field ``regimes.at_once``, on a virtual clock."""

import pandas as pd
import pytest

import raysim as rs
from raysim import Placement
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.hardware_description import Hardware
from raysim._jobs.idle_worker_advice import advise_on_idle_workers
from tests.tuning.parts import refused, tiny
from tests.tuning.regimes.speed_up import WIDE, best_rate, read_example, time_search
from tuning.regimes.concurrent_trials import concurrent_value_groups, search_parallelism, stage_size
from tuning.regimes.regimes_config import read

BLOCK = {"values": [1, 2, 3, 4], "target": 0.1}
SHORT = WIDE, "regimes.seeds=1", "regimes.trials=6", "regimes.values=[16, 24, 32, 48]"


def trials_of(probe):
    [found] = probe.findings.values()
    return [(value, trial.point) for value, ranked in found.tried.items() for trial in ranked]


def test_values_go_side_by_side_only_in_a_wide_search_of_one_field():
    wide = read(BLOCK | {"at_once": 6})
    assert concurrent_value_groups(wide, fields=1) == [(1,), (2, 3), (4,)]
    assert (
        concurrent_value_groups(wide, fields=2)
        == concurrent_value_groups(read(BLOCK), fields=1)
        == [(1,), (2,), (3,), (4,)]
    )


def test_each_value_has_two_stages_or_more():
    assert stage_size(read(BLOCK | {"at_once": 64}), trials=10) == 5


def test_an_idle_machine_gets_advice():
    width = search_parallelism(read(BLOCK), is_on_grid=False)
    [line] = advise_on_idle_workers([width], JobWorkload(Placement(), [], runs=100), Hardware(most=64))
    assert WIDE in line


def test_wrong_widths_are_refused():
    with refused("at_once"):
        rs.tuning.regimes(tiny(), **BLOCK, at_once=0)
    with refused("steps is a grid"):
        rs.tuning.regimes(tiny(), **BLOCK, at_once=6, steps={"log_grid": [0.5, 2, 3]})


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
    lost = sorted((tmp_path / "runs" / "tried").glob("*.parquet"))[::3]
    for file in lost:
        file.unlink()
    resumed = read_example(tmp_path, *SHORT)
    assert len(lost) <= time_search(resumed, 1, lambda *_: 1.0, tmp_path / "runs") < 2 * len(lost)
    for probe in (parallel, resumed):
        assert trials_of(probe) == trials_of(serial)
        pd.testing.assert_frame_equal(probe.table(), serial.table())
