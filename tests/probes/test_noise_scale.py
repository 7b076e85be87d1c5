"""The gradient noise scale agrees with its definition, reads few examples, and leaves any run as it is."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.batches import ShardedTrainingSet
from raysim.probes import NoiseScale
from tests.support.experiments import digits
from tests.tuning.regimes.least_squares import SPECTRUM, least_squares

STILL = rs.Local(rs.optimizers.SGD(lr=1e-12), steps=1, batch_size=8)
COLUMNS = ["gradient_noise", "gradient_square", "noise_scale"]


def definition(simulation):
    """tr(Σ) and ||G||² at the initial model, from the gradient of every example by autograd."""
    data, shards = simulation.load()
    model, rows = simulation.initial_model(data), []
    for x, y in zip(torch.as_tensor(data.x_train), torch.as_tensor(data.y_train), strict=True):
        loss = nn.functional.cross_entropy(model(x[None]).flatten(0, -2), y.flatten())
        rows.append(torch.cat([g.flatten() for g in torch.autograd.grad(loss, list(model.parameters()))]))
    g = torch.stack(rows).double()
    within = sum((part - part.mean(0)).square().sum() for part in g.split(shards.sizes_N.tolist()))
    return float(within) / len(g), float(g.mean(0).square().sum())


@pytest.mark.slow
def test_few_batches_of_unequal_clients_are_unbiased():
    """Two batches of each client, 300 times: both means are within four standard errors."""
    rng = np.random.default_rng(0)
    groups = np.repeat([0, 1, 2], [3, 20, 60])
    x, y = (
        (rng.standard_normal((83, 4)) + groups[:, None]).astype(np.float32),
        rng.integers(0, 2, 83) * groups,
    )
    simulation = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y, groups=groups),
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(),
        local=STILL,
        probes=(NoiseScale(2, batch_size=2),),
        rounds=300,
    )
    found, truth = simulation.run(None).metrics[COLUMNS[:2]].iloc[1:], np.array(definition(simulation))
    assert (abs(found.mean() - truth) < 4 * found.sem()).all()
    assert (4 * found.sem() < 0.5 * truth).all()  # the noise that is taken out of ||G||² is 65 % of it


def test_gaussian_data_have_the_exact_value():
    """x xᵀ e has the covariance (eᵀHe) H + H e eᵀ H: at e the scale is 1 + tr H (eᵀHe) / (eᵀH²e)."""
    simulation = least_squares(examples=20_000, local=STILL, rounds=1, probes=(NoiseScale(500, 32),))
    data, _ = simulation.load()
    e, H = (
        simulation.initial_model(data)[1].weight.detach().numpy().ravel() - data.optimum,
        np.array(SPECTRUM),
    )
    exact = 1 + H.sum() * (H * e * e).sum() / (H * H * e * e).sum()
    assert simulation.run(None).metrics["noise_scale"].iloc[1] == pytest.approx(exact, rel=0.1)


@pytest.mark.slow
def test_a_language_model_has_it_in_tokens():
    text = np.random.default_rng(0).integers(0, 4, (40, 6)) ** 2
    data = rs.data.Arrays(text[:, :-1], text[:, 1:], text[:9, :-1], text[:9, 1:])
    model = rs.models.Custom(lambda: nn.Sequential(nn.Embedding(10, 4), nn.Linear(4, 10)))
    fields = {"data": data, "model": model, "partition": rs.partitions.IID(2), "local": STILL, "rounds": 1}
    simulation = rs.Simulation(**fields, probes=(NoiseScale(200, 32),))
    row, (trace, square) = simulation.run(None).metrics.iloc[1], definition(simulation)
    assert row["noise_scale_tokens"] == pytest.approx(5 * row["noise_scale"])
    assert row["noise_scale"] == pytest.approx(trace / square, rel=0.1)


def test_it_reads_only_its_batches(monkeypatch):
    read, at = [], ShardedTrainingSet.at
    monkeypatch.setattr(
        ShardedTrainingSet, "at", lambda self, index: read.append(index.numel()) or at(self, index)
    )
    least_squares(examples=5000, clients=2, rounds=1, probes=(NoiseScale(6, batch_size=5),)).run(None)
    assert read[-3:] == [2 * 5] * 3
    assert sum(read) < 50


def test_a_gradient_that_drowns_in_noise_has_no_scale():
    x, y = np.ones((2, 1), np.float32), np.array([[1.0], [-1.0]], np.float32)
    zero = rs.models.Custom(lambda: nn.Sequential(nn.Linear(1, 1)).apply(_zeros))
    fields = {"data": rs.data.Arrays(x, y, x, y), "partition": rs.partitions.IID(1), "model": zero}
    metrics = rs.Simulation(**fields, local=STILL, probes=(NoiseScale(4),), rounds=12).run(None).metrics[1:]
    assert (metrics["gradient_square"] <= 0).any()
    assert (metrics["noise_scale"].isna() == (metrics["gradient_square"] <= 0)).all()


def _zeros(module):
    for parameter in module.parameters():
        nn.init.zeros_(parameter)


def flipped():
    data = rs.data.Digits().load()
    arrays = (data.x_train, data.y_train, data.x_test, data.y_test)
    return rs.data.Arrays(*arrays, augment=(rs.data.augmentations.RandomFlip(),)).load()


def one_step(model, loader):
    x, y = next(iter(loader))
    nn.functional.cross_entropy(model(x), y).backward()
    torch.optim.SGD(model.parameters(), lr=0.1).step()


def normalised():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8), nn.Dropout(0.2), nn.Linear(8, 10))


RUNS = {
    "epochs": {},
    "whole batches": {"local": rs.Local(rs.optimizers.SGD(lr=0.1), steps=1)},
    "gossip": {"rule": rs.rules.Gossip(rs.topologies.Ring()), "cohort": None},
    "asynchronous": {"rule": rs.rules.FedAsync()},
    "buffered and compressed": {
        "rule": rs.rules.FedBuff(buffer=2),
        "uplink": (rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1)),),
    },
    "downlink": {"downlink": rs.compressors.TopK(fraction=0.1)},
    "late clients": {"devices": rs.Devices(speed=rs.devices.LogNormal()), "waiting": rs.devices.FirstOf(3)},
    "kept layers": {"keep": ("*.bias",)},
    "statistics and dropout": {"model": rs.models.Custom(normalised), "partition": rs.partitions.IID(8)},
    "a training function": {"local": rs.Local(train=one_step, batch_size=8)},
    "augmented": {"data": flipped},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_it_measures_any_run_and_changes_nothing(name):
    simulation = digits(rounds=2, **RUNS[name])
    plain, probed = (s.run(None) for s in (simulation, simulation.replaced(probes=(NoiseScale(),))))
    assert torch.equal(plain.x_P, probed.x_P)
    columns = plain.metrics.columns.drop("seconds")
    assert plain.metrics[columns].equals(probed.metrics[columns])
    assert (probed.metrics[COLUMNS].iloc[1:] > 0).all(axis=None)
