"""The benchmark of sweeps: what it measures is what it says."""

import importlib.util
import re

import pytest

from tests.data.test_vision import write_idx
from tests.support.commands import call
from tuning.benchmarks import sweep_bench, vectorised_sweep
from tuning.vectorised import stackable


def test_its_experiments_can_be_stacked():
    assert stackable([vectorised_sweep.digits(0.1), vectorised_sweep.digits(0.2)]) is None
    assert stackable(vectorised_sweep.mlp()) is None


def test_a_line_names_both_times(monkeypatch):
    monkeypatch.setattr(vectorised_sweep, "TURNS", 1)
    line = vectorised_sweep.time_vectorised_vs_separate(
        "tiny", [vectorised_sweep.digits(lr).replaced(rounds=2, evaluate_every=2) for lr in (0.1, 0.2)]
    )
    alone, stack, ratio = (float(n) for n in re.findall(r"\d+\.\d+", line))
    assert line.startswith("tiny: 2 runs one by one")
    assert ratio > 0
    assert min(alone, stack) >= 0


def test_trivial_trials_are_a_hundred():
    assert "100 trials in" in vectorised_sweep.time_sweep(
        "trials", vectorised_sweep.make_tiny_sweep_runner(how="population")
    )


@pytest.mark.slow
def test_all_programs_of_the_sweep_learn_in_as_many_rounds(tmp_path, monkeypatch, capsys):
    raw = tmp_path / "MNIST" / "raw"
    write_idx(raw, train=100)
    for file in list(raw.glob("train*")):  # noise can only be learnt by heart
        file.with_name(file.name.replace("train", "t10k")).write_bytes(file.read_bytes())
    monkeypatch.setitem(sweep_bench.EXPERIMENT, "partition", {"name": "IID", "clients": 4})
    monkeypatch.setitem(sweep_bench.EXPERIMENT, "cohort", 4)
    monkeypatch.setattr(sweep_bench, "OVER", {"local.optimizer.lr": [1e-4, 0.1], "local.batch_size": [5]})
    assert call("bench", "sweep", "grid", "--root", tmp_path, "--rounds", 12) == 0
    programs = 3 if importlib.util.find_spec("jax") else 2  # .ci/run has JAX in its newest environment
    assert capsys.readouterr().out.count("for 24 rounds, best accuracy 100.0 %") == programs
