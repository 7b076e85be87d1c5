"""Small experiments of five families, and what plain PyTorch measures on the models that their users would take."""

from collections.abc import Callable
from typing import ClassVar, NamedTuple

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST

LR = "local.optimizer.lr"


def experiment(**changes):
    fields = {
        "data": rs.data.Digits(),
        "partition": rs.partitions.LabelShards(clients=5, labels_per_client=2),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(rs.optimizers.SGD(lr=0.2), steps=5, batch_size=16),
        "execution": rs.Execution(form="stacked"),
        "rounds": 5,
    }
    return rs.Simulation(**fields | changes)


def held_out(**changes):
    return experiment(**{"evaluation": rs.Evaluation(test=0.2)} | changes)


def binary(model, loader, lr=0.3):
    optimizer = torch.optim.SGD(model.parameters(), lr)
    for x, y in loader:
        optimizer.zero_grad()
        loss = F.binary_cross_entropy_with_logits(model(x), y)
        loss.backward()
        optimizer.step()
    return loss.item()


def with_function(x, y, model, train, **changes):
    fields = {
        "data": rs.data.Arrays(x[:96], y[:96], x[96:], y[96:]),
        "partition": rs.partitions.IID(clients=2),
        "local": rs.Local(train=train, batch_size=8),
        "execution": rs.Execution(),
    }
    return experiment(model=model, **fields | changes)


def one_output():
    return nn.Linear(4, 1)


INPUTS = np.random.default_rng(0).normal(size=(144, 4)).astype(np.float32)


def yes_or_no(**changes):
    return with_function(INPUTS, (INPUTS[:, :1] > 0).astype(np.float32), one_output, binary, **changes)


def counting():
    tokens = (np.arange(64)[:, None] + np.arange(7)) % 11
    return experiment(
        data=rs.data.Arrays(tokens[:48, :-1], tokens[:48, 1:], tokens[48:, :-1], tokens[48:, 1:]),
        partition=rs.partitions.IID(clients=2),
        model=rs.models.Decoder(width=8, depth=1, heads=1),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=4),
        execution=rs.Execution(form="loop"),
    )


def train_alone(cohort, x_P):
    cohort.train(cohort.state.rows("model", x_P), inplace=True)
    return x_P.expand(len(cohort), -1)


class Apart(rs.parts.Rule):
    """A user's rule that names its clients' models, and does not set ``personal``."""

    own_models: ClassVar[bool] = True

    def round(self, clients, server):
        return server.at(clients.mean(train_alone, server.x_P))

    def personal_models(self, cohort, server):
        return cohort.state.rows("model", server.x_P)


@torch.no_grad()
def of_server(result, round, data, shards):
    out = result.model(round, "server")(torch.as_tensor(data.x_test))
    y = torch.as_tensor(data.y_test)
    if y.is_floating_point():
        return F.binary_cross_entropy_with_logits(out, y).item()
    return F.cross_entropy(out.flatten(0, -2), y.flatten()).item()


@torch.no_grad()
def of_mean_model(result, round, data, shards):
    models = [result.model(round, client) for client in range(shards.number)]
    for same in zip(*(model.parameters() for model in models), strict=True):
        same[0].copy_(torch.stack(same).mean(0))
    return F.cross_entropy(models[0](torch.as_tensor(data.x_test)), torch.as_tensor(data.y_test)).item()


@torch.no_grad()
def of_clients(result, round, data, shards):
    shared = isinstance(result.simulation.rule, rs.rules.Averaging) and not result.simulation.keep
    losses = []
    for client in range(shards.number):
        rows = slice(*shards.held[CLIENTS_TEST].start_N[client : client + 2])
        out = result.model(round, "server" if shared else client)(torch.as_tensor(data.x_train[rows]))
        losses.append(F.cross_entropy(out, torch.as_tensor(data.y_train[rows]), reduction="none"))
    return torch.cat(losses).mean().item()


class Family(NamedTuple):
    """An experiment, two values of a field of which the second is better, and the loss that its user means."""

    base: Callable
    field: str
    values: list
    loss: Callable


def gossip():
    return held_out(rule=rs.rules.Gossip(topology=rs.topologies.Ring()))


FAMILIES = {
    "shared": Family(experiment, LR, [0.01, 0.3], of_server),
    "personal models": Family(
        lambda: held_out(rule=rs.rules.Ditto(lam=1)), "rule.lam", [4, 0.01], of_clients
    ),
    "personal layers": Family(held_out, "keep", [[], ["3.*"]], of_clients),
    "a user's personal rule": Family(lambda: held_out(rule=Apart()), LR, [0.01, 0.3], of_clients),
    "gossip": Family(gossip, LR, [0.01, 0.3], of_mean_model),
    "own function": Family(
        lambda: yes_or_no(loss=rs.losses.BinaryCrossEntropy()), "local.train.lr", [0.01, 1.0], of_server
    ),
    "language model": Family(counting, LR, [0.003, 0.1], of_server),
}
