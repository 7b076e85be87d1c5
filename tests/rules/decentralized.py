"""A small heterogeneous problem, graphs and naive gradients, for rules whose clients keep their own models.

Everything naive is numpy in float64, one client after the other, full batch, written from the papers' updates.
"""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.support.experiments import arrays, ran

FEATURES, CLASSES = 5, 3
P = CLASSES * FEATURES + CLASSES
SIZES = (3, 17, 8, 5, 21, 6)
N = len(SIZES)
ROUNDS = 20


def irregular():
    """A star with an edge more: symmetric, all weights unequal."""
    W = np.zeros((N, N))
    W[0, 1:] = W[1:, 0] = 0.7 / N
    W[2, 3] = W[3, 2] = 0.2
    return rs.topologies.ExplicitMixing(W + np.diag(1 - W.sum(0)))


RING, DIRECTED, COMPLETE = rs.topologies.Ring(), rs.topologies.StaticExponential(), rs.topologies.Complete()
IRREGULAR, UNLINKED = irregular(), rs.topologies.ExplicitMixing(np.eye(N))
VARYING = rs.topologies.OnePeerExponential()
FIXED = [RING, DIRECTED, IRREGULAR, COMPLETE]


def sgd(lr=0.3, steps=1, **fields):
    return rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=steps, **fields)


def small(rule, sizes=SIZES, **changes):
    """Softmax regression; examples sorted by label and dealt out in unequal pieces, so that no two clients agree."""
    data = arrays(n=sum(sizes), features=FEATURES, classes=CLASSES)
    order = np.argsort(data.y_train, kind="stable")
    shares = np.split(order, np.cumsum(sizes)[:-1])
    fields = {
        "data": data,
        "partition": rs.partitions.Explicit(indices=shares),
        "model": rs.models.Linear(),
        "local": sgd(),
        "rounds": ROUNDS,
        "execution": rs.Execution(block=2),
    }
    return rs.Simulation(rule=rule, **(fields | changes))


def quadratic(rule, rounds, lr, **changes):
    """Clients with optima and curvatures of their own; ``data.load().optimum`` is that of their mean."""
    fields = {
        "data": rs.data.Quadratic(
            clients=N, dimension=4, examples=8, condition=4.0, heterogeneity=1.0, curvature_spread=0.5
        ),
        "partition": rs.partitions.ByGroup(),
        "model": rs.models.Linear(bias=False),
        "local": sgd(lr),
        "rounds": rounds,
        "evaluate_every": rounds,
        "execution": rs.Execution(block=N),
    }
    return small(rule, **(fields | changes))


def final(sim):
    """The shared model and all clients' rows at the end."""
    coordinator, outcome = ran(sim)
    store = coordinator.worker_group.worker.rows
    rows = {name: store.pick(name, np.arange(len(store.slot))).numpy() for name in store.tensors}
    return outcome, rows


def problem(sim):
    """The start [P] in float64, and loss-and-gradient functions of all clients."""
    data = sim.data.load()
    shares = sim.partition.split(data, sim.seed)
    clients = [_softmax(data.x_train[i].astype(np.float64), data.y_train[i]) for i in shares]
    start = torch.cat([p.detach().reshape(-1) for p in sim.initial_model().parameters()])
    return start.numpy().astype(np.float64), clients


def _softmax(x, y):
    def loss_and_gradient(w):
        weight, bias = w[: CLASSES * FEATURES].reshape(CLASSES, FEATURES), w[CLASSES * FEATURES :]
        out = x @ weight.T + bias
        p = np.exp(out - out.max(1, keepdims=True))
        p /= p.sum(1, keepdims=True)
        loss = -np.log(p[np.arange(len(y)), y]).mean()
        p[np.arange(len(y)), y] -= 1
        return loss, np.concatenate([(p.T @ x / len(y)).reshape(-1), p.mean(0)])

    return loss_and_gradient


def gradients(clients, x_NP):
    """Each client's gradient at its own model."""
    return np.stack([client(w)[1] for client, w in zip(clients, x_NP, strict=True)])


def trained(client, w, lr, steps):
    """Plain gradient descent; and the mean loss on the way."""
    losses = []
    for _ in range(steps):
        loss, gradient = client(w)
        losses.append(loss)
        w = w - lr * gradient
    return w, np.mean(losses)


def agree(sim, expected_NP):
    """Run it: all clients' models are these and the shared one their mean. Returns what ``final`` does."""
    outcome, rows = final(sim)
    np.testing.assert_allclose(rows["model"], expected_NP, rtol=1e-5, atol=1e-5)
    np.testing.assert_allclose(outcome.server.x_P.numpy(), expected_NP.mean(0), rtol=1e-5, atol=1e-5)
    return outcome, rows


def refused(rule, words, **changes):
    with pytest.raises(rs.ConfigError) as error:
        small(rule, **changes).load()
    assert words in str(error.value)
