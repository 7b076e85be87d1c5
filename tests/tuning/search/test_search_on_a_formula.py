"""The adaptive search of a sweep whose losses come from a formula."""

import math

import pandas as pd
import pytest

import raysim as rs
from tests.tuning.fakes import train_by
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")
BEST = 0.3


def bowl(simulation):
    loss = 1 + math.log(simulation.local.optimizer.lr / BEST) ** 2 + 0.001 * simulation.seed
    return pd.DataFrame([{"round": 1, "loss": loss, "val_loss": loss}])


def search(folder=None, trials=8, **options):
    return rs.tuning.sweep(tiny(), search="adaptive", trials=trials, folder=folder, **options)


def tried(found):
    return sorted((run.trial, run.seed, run.values[LR], run.status) for run in found.runs)


@pytest.mark.slow
def test_it_finds_the_minimum_with_the_same_trials_each_time(monkeypatch):
    train_by(monkeypatch, bowl)
    found = search(trials=12)
    assert found.best().local.optimizer.lr == pytest.approx(BEST, rel=0.2)
    assert len(found.runs) == len({(run.trial, run.seed) for run in found.runs}) == found.total
    assert tried(search(trials=12)) == tried(found)


@pytest.mark.slow
def test_it_ends_if_every_run_fails_and_repeats_them_on_resuming(monkeypatch, tmp_path):
    train_by(monkeypatch, lambda _: 1 / 0)
    assert [run.status for run in search(tmp_path).runs] == ["failed"] * 4
    train_by(monkeypatch, bowl)
    assert tried(search(tmp_path, resume=True)) == tried(search())


@pytest.mark.slow
def test_a_method_waits_for_the_winner_of_its_special_case(monkeypatch):
    train_by(monkeypatch, bowl)
    found = search(variants={"FedProx": {"rule": rs.rules.FedProx(mu=0.1)}, "FedAvg": {}}).variants
    special = {LR: found["FedAvg"].best().local.optimizer.lr, "rule.mu": 0}
    assert special in [run.values for run in found["FedProx"].runs]
