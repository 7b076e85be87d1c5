"""Training code as people write it, and federated averaging of it by hand."""

# ruff: noqa: NPY002 (people draw from the global generator)
import copy
import random

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._core import streams
from tests.support.experiments import digits


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.LayerNorm(16), nn.Tanh(), nn.Linear(16, 10))


def groups(model):
    flat = [p for p in model.parameters() if p.dim() < 2]
    return [{"params": [p for p in model.parameters() if p.dim() > 1]}, {"params": flat, "weight_decay": 0.0}]


def sgd(model, loader, lr=0.1, passes=1):
    optimizer, losses = torch.optim.SGD(model.parameters(), lr=lr), []
    for _ in range(passes):
        for x, y in loader:
            optimizer.zero_grad()
            loss = F.cross_entropy(model(x), y)
            loss.backward()
            optimizer.step()
            losses.append(loss.item())
    return np.mean(losses)


def with_optimizer(model, loader, optimizer, scheduler=None):
    losses = []
    for x, y in loader:
        optimizer.zero_grad()
        loss = F.cross_entropy(model(x), y)
        loss.backward()
        optimizer.step()
        if scheduler:
            scheduler.step()
        losses.append(loss.item())
    return np.mean(losses)


def recipe(model, loader, epochs=2):
    """Mixup, AdamW with groups, OneCycle and clipping; it draws from all three global generators."""
    optimizer = torch.optim.AdamW(groups(model), lr=1e-2, weight_decay=0.05)
    scheduler = torch.optim.lr_scheduler.OneCycleLR(
        optimizer, 1e-2, epochs=epochs, steps_per_epoch=len(loader)
    )
    model.train()
    total = right = 0.0
    for _ in range(epochs):
        for x, y in loader:
            share, other = np.random.beta(0.4, 0.4) if random.random() < 0.8 else 1.0, torch.randperm(len(x))
            out = model(share * x + (1 - share) * x[other])
            loss = share * F.cross_entropy(out, y) + (1 - share) * F.cross_entropy(out, y[other])
            optimizer.zero_grad()
            loss.backward()
            nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            scheduler.step()
            total, right = total + loss.item() * len(x), right + (out.argmax(1) == y).sum().item()
    return {"loss": total / epochs / len(loader.dataset), "accuracy": right / epochs / len(loader.dataset)}


def remembering(model, loader, client):
    """The recipe with noise from a state that has every kind of value, and grows."""
    state = client.state
    state.setdefault("rounds", []).append(client.round)
    state["noise"] = torch.cat([state.get("noise", torch.zeros(0)), torch.randn(150)])
    state["mask"] = state.get("mask", np.arange(3)) + client.id
    with torch.no_grad():
        model[-1].bias += 0.01 * state["noise"].mean() * sum(state["rounds"]) / (1 + state["mask"].sum())
    return recipe(model, loader)


def experiment(local, **changes):
    fields = {"partition": rs.partitions.Dirichlet(clients=5, alpha=0.5), "cohort": None, "rounds": 3}
    return digits(**(fields | {"model": net, "local": local, "execution": rs.Execution()} | changes))


def batches(sim, x, y, client, round):
    """A client's batches in a round, by the documented order."""
    key, size = streams.key(sim.seed, round, "client", client), sim.local.batch_size
    for epoch in range(sim.local.epochs):
        order = torch.argsort(streams.bits(streams.key(key, "order", epoch), len(y)), stable=True)
        yield from ((x[index], y[index]) for index in order.split(size))


def by_hand(sim, train):
    """The state_dict after FedAvg of ``train(model, batches, client)``; each client has one model throughout."""
    data, shards = sim.load()
    x, y, server = torch.as_tensor(data.x_train), torch.as_tensor(data.y_train), sim.initial_model()
    models = [copy.deepcopy(server) for _ in range(shards.number)]
    for round in range(sim.rounds):
        for client, model in enumerate(models):
            own = slice(*shards.start_N[client : client + 2])
            model.load_state_dict(server.state_dict())
            train(model, batches(sim, x[own], y[own], client, round), client)
        states, shares = [model.state_dict() for model in models], shards.sizes_N / shards.sizes_N.sum()
        server.load_state_dict(
            {k: sum(s * state[k] for s, state in zip(shares, states, strict=True)) for k in states[0]}
        )
    return server.state_dict()


def assert_close(result, expected):
    for name, value in result.model().state_dict().items():
        if value.is_floating_point():
            torch.testing.assert_close(value, expected[name], rtol=0, atol=1e-5)
