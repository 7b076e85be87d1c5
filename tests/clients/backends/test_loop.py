"""The form ``loop`` trains client by client and piece by piece, as if it took every step in whole rows."""

import itertools
import weakref
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.backends import Backend, Loop, batches_in_client_order, per_tensor_step
from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.client_blocks import Shards
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core import streams
from raysim.parts import Optimizer
from tests.support.plain import Calling, X, Y, assert_as_in_torch, data, made, with_batches

o = rs.optimizers
START_N = np.array([0, 23, 39, 48, 51])


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    """Weights are pieces of their own and biases are joined; a few steps are gathered at once."""
    monkeypatch.setattr(per_tensor_step, "LARGE", 20)
    monkeypatch.setattr(batches_in_client_order, "GATHERED", 100)


@pytest.mark.parametrize(
    "augment", [None, lambda x_CB, key_C: x_CB + streams.uniform(key_C, *x_CB.shape[1:])]
)
@pytest.mark.parametrize(
    "sizes", [{"epochs": 2, "batch_size": 4}, {"steps": 5, "batch_size": 3}, {"steps": 2}]
)
@pytest.mark.parametrize("steps_C", [None, np.array([3, 3, 1, 0])])
def test_a_client_sees_the_batches_of_its_stack_without_padding(augment, sizes, steps_C):
    examples, key_C = ShardedTrainingSet(X, Y, Shards(START_N), augment), streams.key(0, torch.arange(4))
    batches = Batches(
        rs.Local(o.SGD(lr=1), **sizes), examples, np.arange(4), key_C, keys=True, steps_C=steps_C
    )
    expected = []
    for c in range(4):
        for k in range(batches.steps_C[c]):
            batch = batches.at(k, keep=True)
            real = slice(None) if batch.weight_CB is None else batch.weight_CB[c] > 0
            expected.append((batch.x_CB[c, real].clone(), batch.y_CB[c, real].clone(), batch.key_C[c]))
    found = [
        tuple(t.clone() for t in step) for step in batches_in_client_order.iter_batches_by_client(batches)
    ]
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@dataclass(frozen=True)
class Normalised(Optimizer):
    """Needs the whole row."""

    lr: float = 0.1

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * grad_CP / grad_CP.norm(dim=1, keepdim=True))


def network():
    """With running statistics, dropout, and a layer that gets no gradient."""
    layers = nn.Linear(6, 8, bias=False), nn.BatchNorm1d(8), nn.Tanh(), nn.Dropout(0.25), nn.Linear(8, 3)
    return Calling(lambda layers, x: layers[0](x), nn.Sequential(*layers), nn.Linear(5, 5))


OPTIMIZERS = [
    o.SGD(lr=0.1, momentum=0.9, nesterov=True, weight_decay=0.01),
    o.AdamW(lr=0.01),
    o.Adagrad(lr=0.05),
    o.MaSS(lr=0.1, momentum=0.5, secondary=0.1),
    Normalised(),
]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*(no gradient|weight decay)")
@pytest.mark.parametrize(
    ("optimizer", "rule", "kept", "block"),
    [
        *((optimizer, rs.rules.Averaging(), i % 2 == 0, 4) for i, optimizer in enumerate(OPTIMIZERS)),
        (OPTIMIZERS[1], rs.rules.Averaging(), True, 1),
        (OPTIMIZERS[0], rs.rules.FedProx(mu=0.5), False, 4),
        (o.SGD(lr=0.1), rs.rules.Scaffold(), False, 3),
        (o.SGD(lr=0.1), rs.rules.Gossip(topology=rs.topologies.Ring()), False, 3),
    ],
)
def test_it_ends_where_steps_in_whole_rows_do(monkeypatch, optimizer, rule, kept, block):
    sim = rs.Simulation(
        data=data(),
        partition=rs.partitions.Explicit([list(range(a, b)) for a, b in itertools.pairwise(START_N)]),
        model=rs.models.Custom(made(network)),
        local=rs.Local(optimizer, epochs=1, batch_size=6, keep_state=kept),
        rule=rule,
        rounds=3,
        execution=rs.Execution(form="loop", block=block),
    )
    found = sim.run(None)
    monkeypatch.setattr(Loop, "train", Backend.train)
    expected = sim.run(None)
    torch.testing.assert_close(found.x_P, expected.x_P, rtol=1e-5, atol=1e-6)
    np.testing.assert_allclose(found.metrics["train_loss"][1:], expected.metrics["train_loss"][1:], rtol=1e-5)


def summed():
    """Autograd returns the same tensor for both weights."""
    forward = lambda layers, x: layers[2](torch.tanh(x @ (layers[0].weight + layers[1].weight)))
    return Calling(forward, nn.Linear(8, 6, bias=False), nn.Linear(8, 6, bias=False), nn.Linear(8, 3))


def test_parameters_that_share_a_gradient_train_as_in_torch():
    assert_as_in_torch(summed, form="loop")
    net = made(summed)()
    optimizer = torch.optim.Adam(net.parameters(), lr=0.01)
    for _ in range(3):
        optimizer.zero_grad()
        nn.functional.cross_entropy(net(X), Y).backward()
        optimizer.step()
    sim = rs.Simulation(
        data=data(),
        partition=rs.partitions.IID(1),
        model=rs.models.Custom(made(summed)),
        local=rs.Local(o.Adam(lr=0.01), steps=3),
        rounds=1,
        execution=rs.Execution(form="loop"),
    )
    torch.testing.assert_close(sim.run(None).x_P, nn.utils.parameters_to_vector(net.parameters()).detach())


def test_large_gradients_are_neither_copied_nor_kept(monkeypatch):
    gradients, update, seen, used = NetworkFunction.gradients, o.SGD.update, [], []

    def watched(self, *arguments, **options):
        assert not any(gradient() is not None for gradient, _ in seen)
        found = gradients(self, *arguments, **options)
        seen.append((weakref.ref(found[1][0]), found[1][0].data_ptr()))
        return found

    def updating(self, x_CP, grad_CP, state, lr):
        if x_CP.shape[1] == 6 * 8:
            used.append(grad_CP.data_ptr() == seen[-1][1])
        update(self, x_CP, grad_CP, state, lr)

    monkeypatch.setattr(NetworkFunction, "gradients", watched)
    monkeypatch.setattr(o.SGD, "update", updating)
    rs.Simulation(
        data=data(),
        partition=rs.partitions.IID(2),
        model=rs.models.MLP(hidden=(8,)),
        local=rs.Local(o.SGD(lr=0.1), steps=3),
        rounds=1,
        execution=rs.Execution(form="loop"),
    ).run(None)
    assert used == [True] * 8  # two steps are the audit's


@pytest.mark.filterwarnings("ignore:.*batch of one example")
def test_a_last_batch_of_one_example_moves_a_normalisation_as_in_a_stack():
    build = lambda: nn.Sequential(nn.Linear(6, 8, bias=False), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3))
    local = rs.Local(o.SGD(lr=0.1, momentum=0.9), epochs=1, batch_size=7)
    ends = [with_batches(made(build), form, local=local).run(None).x_P for form in ("loop", "stacked")]
    torch.testing.assert_close(*ends, rtol=1e-4, atol=1e-5)
