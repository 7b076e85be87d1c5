"""Experiments that share their data and checked network give the results of experiments that share nothing."""

from collections import Counter

import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._coordinator.preparation import build_and_check_network
from raysim._coordinator.preparation.preparation_cache import PreparationCache

BASE = """
data: Digits
partition: {name: Dirichlet, clients: 8, alpha: 1.0}
model: {name: MLP, hidden: [8]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 4}
rounds: 2
"""
CHANGES = [
    "local.batch_size=9",
    "local.optimizer={name: Adam, lr: 0.01}",
    "local.privacy={clip: 1.0, noise_multiplier: 1.0}",
    "rule={name: Gossip, topology: Ring}",
    "rule=FedRep",
    "rule=FedProto",
    "cohort=3",
    "seed=1",
    "data.copies=2",
    "partition.alpha=5",
    "model.hidden=[5]",
    "keep=['*.bias']",
    "evaluation.test=0.2",
    "execution.form=loop",
    "execution.form=fused",
    "uplink=[{name: TopK, fraction: 0.1}]",
    "uplink=[{name: Backdoor, hostile: 0.5}]",
    "uplink=[{name: LabelFlip, hostile: 0.5}]",
]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("change", CHANGES)
def test_nothing_leaks_from_one_experiment_into_the_next(change):
    both = [rs.Simulation.from_yaml(BASE, overrides) for overrides in ([], [change])]
    alone = [sim.run(None) for sim in both]
    with PreparationCache().active():
        for k in (0, 1, 1, 0):
            shared = both[k].run(None)
            assert torch.equal(shared.x_P, alone[k].x_P)
            tables = [result.metrics.drop(columns="seconds") for result in (shared, alone[k])]
            pd.testing.assert_frame_equal(*tables, check_exact=True)


@pytest.mark.slow
def test_a_sweep_splits_and_checks_once_for_each_seed(monkeypatch):
    calls = Counter()

    def count(owner, name):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given: calls.update([name]) or real(*given))

    count(rs.Simulation, "split")
    count(build_and_check_network, "network_of")
    over = {"local.optimizer.lr": [0.1, 0.2], "local.batch_size": [2, 4, 8]}
    rs.tuning.sweep(rs.Simulation.from_yaml(BASE), over, seeds=2, folder=None, progress=False)
    assert calls == {"split": 2, "network_of": 2}


def test_shared_data_are_still_checked_against_each_experiment():
    sim = rs.Simulation.from_yaml(BASE)
    with PreparationCache().active():
        sim.run(None)
        with pytest.raises(rs.ConfigError, match="memory"):
            sim.replaced({"local.steps": 10**9, "local.batch_size": 100}).run(None)
