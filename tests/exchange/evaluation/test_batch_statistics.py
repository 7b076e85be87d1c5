"""Re-estimated running statistics equal those of one batch of all training examples, in every layer."""

import copy

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.support.experiments import digits


def network():
    return nn.Sequential(
        nn.Flatten(),
        nn.Linear(64, 8),
        nn.BatchNorm1d(8),
        nn.ReLU(),
        nn.Linear(8, 6),
        nn.BatchNorm1d(6),
        nn.Linear(6, 10),
    )


def convolutions():
    return nn.Sequential(
        nn.Conv2d(1, 3, 3), nn.BatchNorm2d(3), nn.ReLU(), nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.Flatten(),
        nn.Dropout(0.3), nn.Linear(64, 10),
    )  # fmt: skip


def experiment(**changes):
    fields = {
        "model": rs.models.Custom(network),
        "partition": rs.partitions.IID(clients=4),
        "cohort": None,
        "rounds": 2,
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=3, batch_size=32),
        "evaluation": rs.Evaluation(statistics="reestimated"),
    }
    return digits(**(fields | changes))


def of_one_batch(model, x):
    """Return mean and variance of each layer's inputs for one batch of all examples, from torch's training mode."""
    model = copy.deepcopy(model).double().train()
    for layer in model:
        if isinstance(layer, nn.Dropout):
            layer.eval()
        if isinstance(layer, nn.modules.batchnorm._BatchNorm):
            layer.momentum = 1.0
    found = {}

    def population(layer, inputs, name):
        values = inputs[0].transpose(0, 1).flatten(1)
        found[f"{name}.running_mean"], found[f"{name}.running_var"] = (
            values.mean(1),
            values.var(1, correction=0),
        )

    for name, layer in model.named_modules():
        if isinstance(layer, nn.modules.batchnorm._BatchNorm):
            layer.register_forward_pre_hook(lambda layer, inputs, name=name: population(layer, inputs, name))
    with torch.no_grad():
        model(torch.from_numpy(x).double())
    return found


def assert_exact(sim, but=()):
    result = sim.run(None)
    data, shards = sim.load()
    expected = of_one_batch(result.model(client="server"), data.x_train[: int(shards.start_N[-1])])
    weights = result.weights("server")
    for name, value in expected.items():
        if name not in but:
            torch.testing.assert_close(weights[name].double(), value, rtol=1e-4, atol=1e-5)


FEW = [list(range(a, a + 3)) for a in range(0, 60, 3)]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*have a batch of one example")
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"partition": rs.partitions.Explicit(indices=FEW)},
        {"partition": rs.partitions.Explicit(indices=[*FEW, *([i] for i in range(60, 100))])},
        {"partition": rs.partitions.Explicit(indices=[[i] for i in range(50)])},
        {"partition": rs.partitions.Explicit(indices=FEW), "model": rs.models.Custom(convolutions)},
        {"partition": rs.partitions.Dirichlet(clients=9, alpha=0.3), "cohort": 2},
        {"evaluation": rs.Evaluation(statistics="reestimated", test=0.2, unseen=0.3)},
        {"keep": ("6.*",)},
    ],
    ids=["equal", "three", "three and one", "one", "convolutions", "unequal", "held out", "head kept"],
)
def test_exact_for_clients_of_any_size(changes):
    assert_exact(experiment(**changes))


@pytest.mark.slow
def test_personal_layers_keep_the_clients_statistics():
    sim = experiment(keep=("5.*",))
    assert_exact(sim, but=("5.running_mean", "5.running_var"))
    plain = experiment(keep=("5.*",), evaluation=rs.Evaluation()).run(None).weights("server")
    assert torch.equal(sim.run(None).weights("server")["5.running_var"], plain["5.running_var"])


@pytest.mark.slow
def test_inputs_far_from_zero_keep_precision():
    generator = np.random.default_rng(1)
    x = (generator.normal(size=(60, 4)) + 1000).astype(np.float32)
    y = np.arange(60) % 3
    net = lambda: nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 3))
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.IID(clients=6),
        model=rs.models.Custom(net),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2),
        rounds=3,
        evaluation=rs.Evaluation(statistics="reestimated"),
    )
    torch.testing.assert_close(
        sim.run(None).weights()["0.running_var"].numpy(),
        x.astype(float).var(0).astype(np.float32),
        rtol=1e-4,
        atol=0,
    )


@pytest.mark.slow
def test_training_does_not_change():
    averaged = experiment(evaluation=rs.Evaluation()).run(None).weights()
    again = experiment().run(None).weights()
    for name in averaged:
        assert torch.equal(averaged[name], again[name]) == ("running" not in name), name


def test_networks_without_running_statistics_are_refused():
    with pytest.raises(rs.ConfigError, match="no batch normalisation"):
        digits(evaluation=rs.Evaluation(statistics="reestimated")).run(None)
