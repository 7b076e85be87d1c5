"""The model Tabular: embeddings of a table's categories, and its numbers."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.neural_network.pack_multiple_inputs import unpack
from tests.data.tables.sales_data import sales, simulation

DATA = rs.data.Table(sales(), y="churned", clients="store", encode="integers")


def test_forward_pass_by_hand():
    data = DATA.load()
    net = rs.models.Tabular(embedding=3, hidden=(5,)).build(data)
    given = unpack(torch.from_numpy(data.x_test), data.inputs)
    weights = {name: t.detach().numpy() for name, t in net.named_parameters()}
    plan = weights["embeddings.0.weight"][given["categories"][:, 0]]
    hidden = np.hstack([given["numbers"], plan]) @ weights["layers.0.weight"].T + weights["layers.0.bias"]
    out = np.maximum(hidden, 0) @ weights["layers.2.weight"].T + weights["layers.2.bias"]
    assert weights["embeddings.0.weight"].shape == (4, 3)
    np.testing.assert_allclose(net(**given).detach(), out, atol=1e-5)


def test_tables_without_numbers():
    data = rs.data.Table(sales(), y="churned", encode="integers", features=["plan", "store"]).load()
    net = rs.models.Tabular().build(data)
    assert data.x_train.dtype == np.int64
    assert net(**unpack(torch.from_numpy(data.x_test), data.inputs)).shape == (len(data.y_test), 2)


def test_data_without_categories_are_refused():
    for data in (rs.data.Digits(test=100), rs.data.Table(sales(), y="churned")):
        with pytest.raises(rs.ConfigError, match="Tabular"):
            rs.models.Tabular().build(data.load())
    with pytest.raises(rs.ConfigError, match=r"Tabular\.hidden"):
        rs.models.Tabular(hidden=(1,) * 2000)


@pytest.mark.slow
def test_training_and_reading_the_run(tmp_path):
    sim = simulation(DATA, model=rs.models.Tabular(embedding=2, hidden=(8,)))
    result = sim.run(tmp_path / "run")
    assert result.metrics["auroc"].iloc[-1] > 0.9
    assert torch.equal(rs.Result.read(tmp_path / "run", sim).x_P, result.x_P)
    with pytest.raises(rs.ConfigError, match="MLP"):
        sim.replaced(model=rs.models.MLP()).run(None)
