"""An experiment's local training, written as PyTorch code of the user's."""

import functools
import itertools
from dataclasses import replace

import torch

import raysim as rs


def of(sim, as_function):
    """The experiment with the same optimiser from ``torch.optim``, or with a function that uses it."""
    local, given = sim.local, sim.local.optimizer
    if isinstance(given, rs.optimizers.SGD):
        make = functools.partial(
            torch.optim.SGD, lr=given.lr, momentum=given.momentum, weight_decay=given.weight_decay
        )
    else:
        make = functools.partial(torch.optim.Adam, lr=given.lr, eps=given.eps)
    if not as_function:
        return sim.replaced(local=replace(local, optimizer=make)).replaced({"execution.form": "own"})
    loss = sim.load()[0].loss

    def train(model, loader, client):
        optimizer, total = make(model.parameters()), 0.0
        if client.state:
            optimizer.load_state_dict(client.state["optimizer"])
        for x, y in itertools.islice(itertools.chain.from_iterable(itertools.repeat(loader)), client.steps):
            optimizer.zero_grad()
            value = client.loss(model, x, y) if client.received else loss.per_example(model(x), y).mean()
            value.backward()
            optimizer.step()
            total += value.item()
        if local.keep_state:
            client.state["optimizer"] = optimizer.state_dict()
        return total / client.steps

    return sim.replaced(local=replace(local, optimizer=None, keep_state=False, train=train))
