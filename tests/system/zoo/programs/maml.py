"""MAML: an item is a task, the weights are used through ``functional_call``, and the test adapts too."""

import numpy as np
import torch
from torch import nn
from torch.func import functional_call
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


def Net():
    return nn.Sequential(nn.Linear(1, 6), nn.Tanh(), nn.Linear(6, 1))


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    inputs = torch.randn(size // 2, 2, 5, 1, generator=rng)
    tasks = [
        {"support": (a, (a + phase).sin()), "query": (b, (b + phase).sin())}
        for phase, (a, b) in enumerate(inputs)
    ]
    return DataLoader(tasks, batch_size=None, shuffle=True)


def adapted_loss(model, task):
    weights = dict(model.named_parameters())
    x, y = task["support"]
    gradients = torch.autograd.grad(F.mse_loss(model(x), y), list(weights.values()), create_graph=True)
    fast = {name: weights[name] - 0.1 * gradient for name, gradient in zip(weights, gradients, strict=True)}
    x, y = task["query"]
    return F.mse_loss(functional_call(model, fast, x), y)


def train(learner, tasks):
    optimizer = torch.optim.SGD(learner.parameters(), 0.05)
    for task in tasks:
        loss = adapted_loss(learner, task)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(learner, tasks):
    return np.mean([adapted_loss(learner, task).item() for task in tasks])
