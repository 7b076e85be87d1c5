"""Experiments whose clients train in phases."""

import torch
from torch import nn

import raysim as rs
from raysim import parts

X = torch.randn(36, 5, generator=torch.Generator().manual_seed(0))
Y = torch.tensor([0, 1, 1] * 2 + [1, 2] * 5 + [0, 1, 2, 2, 2] * 4)
SHARES = [list(range(6)), list(range(6, 16)), list(range(16, 36))]
SETTINGS = {"lr": 0.1, "momentum": 0.5, "weight_decay": 0.1}
SGD = rs.optimizers.SGD(**SETTINGS)
ROUNDS = 3


def network():
    torch.manual_seed(1)
    return nn.Sequential(nn.Linear(5, 6, bias=False), nn.BatchNorm1d(6, eps=0.1), nn.Tanh(), nn.Linear(6, 3))


def torch_sgd(params):
    return torch.optim.SGD(params, **SETTINGS)


def experiment(rule, form="loop", **changes):
    fields = {
        "data": rs.data.Arrays(X, Y, X, Y),
        "partition": rs.partitions.Explicit(SHARES),
        "model": rs.models.Custom(network),
        "local": rs.Local(torch_sgd if form == "torch" else SGD, epochs=1, batch_size=4, shuffle=False),
        "execution": rs.Execution("own" if form == "torch" else form),
        "rounds": ROUNDS,
        "evaluation": rs.Evaluation(test=0.0),  # a plain loop trains on all examples
    }
    return rs.Simulation(rule=rule, **(fields | changes))


def calling(function):
    """A rule that adds the mean of what a client function returns."""

    class Calling(parts.Rule):
        def round(self, clients, server):
            return server.at(server.x_P + clients.mean(function, server.x_P))

    return Calling()
