"""Runs never change a user's networks, arrays or index vectors, and return copies."""

import copy
import threading
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._core.interfaces import Model
from tests.support.experiments import same
from tests.support.plain import X, with_batches


def pretrained():
    with torch.random.fork_rng():
        torch.random.default_generator.manual_seed(5)
        net = nn.Sequential(nn.Linear(6, 8), nn.ReLU(), nn.Dropout(0.2), nn.Linear(8, 3))
    net[0].weight.requires_grad_(False)
    net.register_buffer("mean", torch.arange(3.0))
    return net.eval()


def state(net):
    """Return everything that a run might change in a network."""
    return (
        {name: value.clone() for name, value in net.state_dict().items()},
        [p.requires_grad for p in net.parameters()],
        [p.grad for p in net.parameters()],
        [m.training for m in net.modules()],
        [len(m._forward_hooks) for m in net.modules()],
    )


def equal(a, b):
    return a[1:] == b[1:] and all(torch.equal(a[0][name], b[0][name]) for name in a[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrapped",
    [lambda net: net, lambda net: nn.Sequential(net)],
)
def test_a_factory_may_return_the_same_network(wrapped):
    net = pretrained()
    before = state(net)
    sim = with_batches(lambda: wrapped(net))
    first = sim.run(None)
    trained = first.model()
    assert not torch.equal(next(iter(first.weights().values())), before[0]["3.bias"])
    second = sim.run(None)
    assert equal(state(net), before)
    assert same(first, second)
    assert first.metrics["loss"].iloc[0] == second.metrics["loss"].iloc[0] > second.metrics["loss"].iloc[-1]
    with torch.no_grad():
        for p in trained.parameters():
            p.zero_()
    assert equal(state(net), before)


def test_a_users_model_may_return_the_same_network():
    net = pretrained()

    @dataclass(frozen=True)
    class Kept(Model):
        """Kept. Paper: none."""

        def build(self, data):
            return net

    before = state(net)
    sim = with_batches(pretrained, model=Kept())
    sim.run(None).model()
    sim.initial_model().requires_grad_(True).train()
    assert equal(state(net), before)


def test_result_models_are_new_copies_of_the_network_at_the_start():
    net = pretrained()
    result = with_batches(lambda: net).run(None)
    with torch.no_grad():
        net.mean.add_(7.0)  # the user changes the network later
        net[0].weight.mul_(0.0)
    net.train()
    a, b = result.model(), result.model()
    assert a is not b
    assert not {p.data_ptr() for p in a.parameters()} & {p.data_ptr() for p in b.parameters()}
    assert a.mean.tolist() == [0.0, 1.0, 2.0]
    assert a[0].weight.abs().sum() > 0
    assert [p.requires_grad for p in a.parameters()] == [False, True, True, True]
    assert not a.training
    assert list(a.state_dict()) == list(net.state_dict())
    torch.testing.assert_close(torch.cat([w.reshape(-1) for w in result.weights().values()]), result.x_P)
    with torch.no_grad():
        a[3].bias.fill_(9.0)
    assert result.model()[3].bias.tolist() == b[3].bias.tolist()


def test_weights_load_into_the_network():
    result = with_batches(pretrained).run(None)
    weights = result.weights()
    assert list(weights) == ["0.bias", "3.weight", "3.bias"]
    net = pretrained()
    net.load_state_dict(weights, strict=False)
    assert torch.equal(net[3].weight, result.model()[3].weight)
    weights["3.bias"].zero_()
    assert result.weights()["3.bias"].abs().sum() > 0


def test_a_network_that_cannot_be_copied():
    class Holds(nn.Linear):
        def __init__(self):
            super().__init__(6, 3)
            self.lock = threading.Lock()

    with pytest.raises(rs.ConfigError, match=r"Holds .*lock"):
        with_batches(Holds).run(None)


@pytest.mark.slow
def test_arrays_are_copied():
    x, y, groups = X.numpy().copy(), np.arange(60, dtype=np.float32) % 3, np.arange(60) % 4
    data = rs.data.Arrays(x, y, x[:20], y[:20], groups=groups)
    before = copy.deepcopy((x, y, groups))
    sim = with_batches(lambda: nn.Linear(6, 1), data=data, partition=rs.partitions.ByGroup())
    first = sim.run(None)
    dataset, _ = sim.load()
    loaded = data.load()
    for part in (dataset, loaded):
        part.x_train[:], part.x_test[:], part.y_train[:], part.groups[:] = 9.0, 9.0, 9.0, 0
    assert all(np.array_equal(a, b) for a, b in zip(before, (x, y, groups), strict=True))
    first.metrics.loc[:, "loss"] = 0.0
    first.x_P.zero_()
    assert same(sim.run(None), sim.run(None))
    assert sim.run(None).metrics["loss"].iloc[0] > 0


def test_index_vectors_and_mixing_matrices_are_copied():
    indices = [np.arange(0, 30), np.arange(30, 60)]
    W = np.full((2, 2), 0.5)
    rule = rs.rules.Gossip(topology=rs.topologies.ExplicitMixing(W))
    sim = with_batches(pretrained, partition=rs.partitions.Explicit(indices), rule=rule)
    first = sim.run(None)
    indices[0][:], W[:] = 0, [[1.0, 0.0], [0.0, 1.0]]
    for vector in sim.partition.split(sim.data.load(), 0):
        vector[:] = 1
    assert same(first, sim.run(None))
