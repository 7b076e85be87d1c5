"""Ctrl-C during one of several runs is meant for all of them, and nobody takes half a run for a whole."""

import signal

import pytest

import raysim as rs
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.fixture(autouse=True)
def ctrl_c_in_the_first_round(monkeypatch):
    usual, pressed = rs.rules.Averaging.round, []

    def interrupted(self, clients, server):
        if not pressed:
            pressed.append(True)
            signal.raise_signal(signal.SIGINT)
        return usual(self, clients, server)

    monkeypatch.setattr(rs.rules.Averaging, "round", interrupted)


def test_a_sweep_has_no_results_of_half_runs(tmp_path):
    with pytest.raises(KeyboardInterrupt):
        rs.tuning.sweep(tiny(), {"rounds": [50, 40]}, folder=tmp_path)
    assert rs.tuning.Sweep.read(tmp_path).runs == []


def test_a_study_without_a_folder_ends():
    with pytest.raises(KeyboardInterrupt):
        rs.Study("s", {"long": tiny(rounds=50), "short": tiny(rounds=40)}).run(None)


@pytest.mark.slow
def test_a_search_of_regimes_keeps_no_half_run(tmp_path):
    with pytest.raises(KeyboardInterrupt):
        rs.tuning.regimes(tiny(), values=[2, 4], over=[LR], budget={"rounds": 50}, folder=tmp_path)
    assert not list(tmp_path.rglob("*.parquet"))
