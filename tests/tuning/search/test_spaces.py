"""Spaces against draws by hand; dotted paths; every mistake named."""

import itertools
import math
import re

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._core import streams
from tests.tuning.fakes import configurations, experiments_of, train_by
from tests.tuning.parts import LR, TEXT, refused, tiny
from tuning.search import spaces


@pytest.fixture
def from_file(tmp_path, monkeypatch):
    """Gives the values that the sweep in a text tries."""
    rows = pd.DataFrame([{"round": 1, "loss": 1.0, "val_loss": 1.0}])
    train_by(monkeypatch, lambda _: rows)

    def tried(text, *overrides):
        (tmp_path / "s.yaml").write_text(text)
        found = rs.tuning.sweep(tmp_path / "s.yaml", overrides=list(overrides), folder=None)
        return [run.values for run in sorted(found.runs, key=lambda run: run.trial) if run.seed == 0]

    return tried


def values(over, **options):
    """The values of a single field, configuration by configuration."""
    return [point[next(iter(over))] for point in configurations(over, **options)]


# ---- kinds -----------------------------------------------------------------------------------------------------


def test_a_grid_is_every_value_and_grids_multiply():
    found = configurations({LR: [0.3, 0.1], "local.batch_size": {"grid": [4, 8, 16]}})
    naive = [{LR: a, "local.batch_size": b} for a, b in itertools.product([0.3, 0.1], [4, 8, 16])]
    assert found == naive


def test_a_log_grid_has_a_constant_ratio_and_both_ends():
    got = values({LR: {"log_grid": [1e-3, 1, 4]}})
    assert got == pytest.approx([1e-3, 1e-2, 1e-1, 1])
    assert values({"local.steps": {"log_grid": [1, 64, 7]}}) == [1, 2, 4, 8, 16, 32, 64]
    assert values({"local.steps": {"log_grid": [1, 4, 7]}}) == [1, 2, 3, 4]  # rounding makes twins, which go


@pytest.mark.parametrize("log", [True, False])
def test_drawn_numbers_are_the_inverse_distribution_of_uniform_ones(log):
    low, high = 1e-3, 10.0
    got = values({LR: {"log_uniform" if log else "uniform": [low, high]}}, samples=50, seed=7)
    for i, value in enumerate(got):
        u = streams.uniform(streams.key(7, "sweep", LR, i), 1).item()
        naive = low * (high / low) ** u if log else low + u * (high - low)
        assert value == pytest.approx(naive, rel=6e-4)  # four digits
    scale = np.log if log else np.array
    spread = np.sort((scale(got) - scale(low)) / (scale(high) - scale(low)))
    assert np.abs(spread - (np.arange(50) + 0.5) / 50).max() < 0.23  # Kolmogorov and Smirnov at 1 %


def test_whole_numbers_stay_whole_and_reach_both_ends():
    got = values({"local.steps": {"uniform": [1, 4]}}, samples=100)
    assert set(got) == {1, 2, 3, 4}
    assert all(isinstance(v, int) for v in got)
    space = spaces.Range(1, 4, whole=True)
    counts = np.bincount([space.draw(u) for u in np.linspace(0, 0.999, 400)])
    assert abs(counts[1:] - 100).max() <= 1
    assert isinstance(values({"cohort": {"uniform": [1, 3]}}, samples=1)[0], int)  # clients
    assert isinstance(values({"cohort": {"uniform": [0.1, 0.9]}}, samples=1)[0], float)  # a fraction of them


def test_integers_stay_within_fractional_bounds():
    assert set(values({"local.steps": {"uniform": [1.5, 4.5]}}, samples=50)) == {2, 3, 4}
    assert set(values({"local.steps": {"log_uniform": [1.5, 3.9]}}, samples=50)) == {2, 3}
    assert values({"local.steps": {"log_grid": [1.5, 8.5, 3]}}) == [2, 4, 8]
    with refused(r"whole numbers.*\[1.5, 2.5\]"):
        values({"local.steps": {"uniform": [1.5, 2.5]}})


@pytest.mark.parametrize("kind", ["uniform", "log_uniform"])
def test_a_narrow_range_gets_the_digits_it_needs(kind):
    got = values({LR: {kind: [0.99990, 0.99999]}}, samples=16)
    assert len(got) == 16
    assert all(0.9999 <= value <= 0.99999 for value in got)
    assert all(len(str(value)) <= len("0.12345678") for value in got)


def test_draws_repeat_and_more_samples_add_to_fewer():
    over = {LR: {"log_uniform": [1e-3, 1]}, "local.batch_size": {"choice": [4, 8]}}
    few, many = configurations(over, samples=4), configurations(over, samples=9)
    assert many[:4] == few
    assert configurations(over, samples=4) == few
    assert configurations(over, samples=4, seed=1) != few
    torch.manual_seed(5)
    assert configurations(over, samples=4) == few


def test_grid_combinations_share_draws_and_duplicates_run_once():
    got = configurations({"local.batch_size": [4, 8], LR: {"uniform": [0.1, 1]}}, samples=3)
    first, second = ([p[LR] for p in got if p["local.batch_size"] == b] for b in (4, 8))
    assert first == second
    assert len(set(first)) == 3
    assert sorted(values({"local.batch_size": {"choice": [4, 8]}}, samples=20)) == [4, 8]


def test_plug_ins_are_values():
    over = {"rule": ["Averaging", {"name": "FedProx", "mu": 0.5}, rs.rules.Scaffold()]}
    assert values(over) == ["Averaging", "FedProx(mu=0.5)", 'Scaffold(option="II", server_lr=1.0)']
    rules = [each.rule for each in experiments_of(over)]
    assert rules == [rs.rules.Averaging(), rs.rules.FedProx(mu=0.5), rs.rules.Scaffold()]


@pytest.mark.parametrize(
    ("written", "said"),
    [
        (3, "sweep.over.cohort must be one of {grid: [...]}"),
        ({"grid": [1], "choice": [2]}, "must be one of"),
        ({"gird": [1]}, "there is no space 'gird'. Write one of {grid: [...]}"),
        ({"grid": 3}, "grid needs a list, got 3"),
        ([], "grid is empty"),
        ([0.1, 0.2, 0.1], "grid has 0.1 twice"),
        ({"uniform": [1]}, "uniform needs two numbers, [low, high], got [1]"),
        ({"uniform": [2, 1]}, "uniform needs its low end below its high end, got [2, 1]"),
        ({"uniform": ["a", 1]}, "needs two numbers"),
        ({"log_uniform": [0, 1]}, "log_uniform needs a low end above 0, got 0. Use uniform"),
        ({"log_grid": [0.1, 1]}, "log_grid needs [low, high, number of values], got [0.1, 1]"),
        ({"log_grid": [0.1, 1, 1]}, "needs a number of values, at least 2, got 1"),
        ({"uniform": [0, math.inf]}, "needs its low end below"),
    ],
)
def test_invalid_spaces_are_refused(written, said):
    with refused(re.escape(said)):
        configurations({"cohort": written})


# ---- labels -----------------------------------------------------------------------------------------------------


def test_names_are_as_short_as_they_can_be():
    lines = []
    over = {LR: [0.1], "rule.server.lr": [0.5], "cohort": [2]}
    configurations(over, tiny(rule=rs.rules.FedAvgM()), tell=lines.append)
    assert any("optimizer.lr=0.1, server.lr=0.5, cohort=2" in line for line in lines)


MISTAKES = [
    ({"local.optimiser.lr": [1]}, {}, "no field 'local.optimiser.lr'. Did you mean local.optimizer.lr"),
    ({"lr": [1]}, {}, "no field 'lr'. Did you mean local.optimizer.lr?"),
    ({"local.step": [1]}, {}, "Did you mean local.steps"),
    ({"seed": [1, 2]}, {}, "sweep.over.seed cannot be varied. Every configuration runs with the same seeds"),
    ({"placement.actors": [1, 2]}, {}, "sweep.over.placement.actors cannot be varied"),
    ({LR: [0.1, -1.0]}, {}, "Configuration 1 (lr=-1): local.optimizer: SGD.lr must be greater than 0"),
    ({}, {}, "over is empty"),
    ({LR: [1]}, {"mod": "min"}, "sweep has no field 'mod'. Did you mean 'mode'?"),
    ({LR: [1]}, {"mode": "low"}, "sweep.mode must be 'min'"),
    ({LR: [1]}, {"at": "first"}, "at must be 'last' or 'best'"),
    ({LR: [1]}, {"scheduler": "ahsa"}, "sweep.scheduler: there is no 'ahsa'. Known: none, asha, median, pbt"),
    ({LR: [1]}, {"scheduler": {"name": "asha", "grce": 1}}, "Did you mean 'grace'?"),
    ({LR: [1]}, {"scheduler": "asha", "how": "population"}, "the scheduler asha needs Ray Tune"),
    ({LR: [1]}, {"samples": 4}, "sweep.samples is 4, but nothing is drawn"),
    ({LR: [1, 2]}, {"scheduler": "pbt", "concurrent": 1}, "but in pbt all trials wait for each other"),
    ({"rounds": [4, 12], LR: [1]}, {"scheduler": "asha"}, "sweep.over.rounds cannot be varied with a sched"),
    ({LR: [1]}, {"scheduler": "pbt"}, "needs at least two configurations"),
    ({"rule": ["Averaging", "Scaffold"]}, {"scheduler": "pbt"}, "which rule does not allow"),
    ({"partition.clients": [3, 4]}, {"scheduler": "pbt"}, "which partition.clients does not allow"),
    ({LR: [1]}, {"samples": 0}, "samples must be greater than or equal to 1"),
]


@pytest.mark.parametrize(("over", "options", "said"), MISTAKES)
def test_mistakes_are_named_before_anything_runs(over, options, said):
    with refused(re.escape(said)):
        configurations(over, **options)


@pytest.mark.parametrize(("gpus", "device"), [(1, "cpu"), (0, "cuda")])
def test_gpus_that_contradict_the_device(gpus, device):
    with refused(f"sweep.gpus is {gpus}, but placement.device is {device}"):
        configurations({LR: [1]}, tiny(placement=rs.Placement(device=device)), gpus=gpus, how="tune")


def test_shares_of_a_gpu_with_actors():
    with refused(r"sweep.gpus .*0.5.*gpus_per_actor"):
        configurations({LR: [1]}, tiny(placement=rs.Placement(actors=2)), gpus=0.5)


@pytest.mark.parametrize(
    ("overrides", "over"),
    [
        (["sweep.over.local.optimizer.lr=[0.1]"], {LR: [0.1]}),
        (["sweep.over.local.optimizer.lr.log_grid.0=0.1"], {LR: {"log_grid": [0.1, 1, 3]}}),
        (["sweep.over.local.steps=[1, 4]"], {LR: {"log_grid": [1e-2, 1, 3]}, "local.steps": [1, 4]}),
        (["sweep.over={rounds: [1, 2]}", "sweep.over.rounds.1=5"], {"rounds": [1, 5]}),
        (["sweep.over={rule: [FedProx]}", "sweep.over.rule.mu=[1]"], {"rule": ["FedProx"], "rule.mu": [1]}),
    ],
)
def test_spaces_on_the_command_line(from_file, overrides, over):
    assert from_file(TEXT, *overrides) == configurations(over)


@pytest.mark.parametrize("block", ["", "sweep:\n", "sweep: {seeds: 2}\n"])
def test_an_override_adds_the_block(from_file, block):
    text = TEXT.partition("sweep:")[0] + block
    assert from_file(text, f"sweep.over.{LR}=[0.1,0.3]") == [{LR: 0.1}, {LR: 0.3}]


def test_an_override_with_an_invalid_path_is_named(from_file):
    with refused(r"local/optimizer/lr.log_grid.7: '7' .* list of 3"):
        from_file(TEXT, "sweep.over.local.optimizer.lr.log_grid.7=1")


def test_a_varied_field_need_not_be_given_and_misspelt_ones_are_named(from_file):
    text = TEXT.replace("lr: 0.1", "").replace("SGD, }", "SGD}")
    assert from_file(text) == from_file(TEXT)
    with refused(r"SGD .*'lrr'.*'lr'"):
        from_file(text.replace("optimizer.lr", "optimizer.lrr"))
    with refused(r"first value .*sweep.over: .*'optimiser'"):
        from_file(text.replace("local.optimizer.lr", "local.optimiser.lr"))
    with refused(r"^data: .*'Digitz'"):
        from_file(TEXT.replace("name: Digits", "name: Digitz"))


def test_missing_optuna_is_named(monkeypatch):
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    with refused("pip install optuna"):
        configurations({LR: {"uniform": [0.1, 1]}}, search="optuna")
