"""A metric that is undefined at first, or in some runs, still ranks a sweep."""

import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs

LOADER = DataLoader(TensorDataset(torch.linspace(-3, -1, 8)[:, None], (torch.arange(8) >= 4).float()), 8)


def shift_bias(model, loader, shift=0.0):
    model.bias.data += shift


def precision(model, loader):
    [(x, y)] = loader
    return {"loss": 1.0, "precision": y[(x + model.bias)[:, 0] > 0].mean().item()}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*test (set|examples)", "ignore:server_precision is undefined")
@pytest.mark.parametrize("tests", [{"test": LOADER}, {"client_tests": [LOADER]}], ids=["server", "clients"])
def test_a_precision_without_positives(tests):
    net = torch.nn.Linear(1, 1)
    torch.nn.init.zeros_(net.bias)
    evaluation = rs.Evaluation(function=precision, validation=0)
    sim = rs.Simulation(
        data=rs.data.Loaders([LOADER], **tests),
        model=net,
        local=rs.Local(train=shift_bias),
        evaluation=evaluation,
        rounds=4,
    )
    over = {"local.train.shift": [0.1, 0.5, 0.6]}
    table = rs.tuning.sweep(sim, over, metric="precision", folder=None).table()
    assert list(table["precision"].fillna(-1)) == pytest.approx([1, 0.8, -1])
    with pytest.raises(rs.ConfigError, match="which no run measures"):
        rs.tuning.sweep(sim, over, metric="precison", mode="max", folder=None)
