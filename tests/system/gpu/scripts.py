"""Users' scripts for a GPU."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs

DEVICE = "cuda"
RNG = torch.Generator().manual_seed(0)
X, Y = torch.randn(36, 4, generator=RNG), torch.arange(36) % 3
SETS = [TensorDataset(x, y) for x, y in zip(X.split(12), Y.split(12), strict=True)]
ARRAYS = {"data": (X[:24], Y[:24], X[24:], Y[24:]), "partition": rs.partitions.IID(2)}


def network():
    return nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 3))


def fit(model, loader, move=lambda t: t, loss=None):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        (loss(model, x, y) if loss else F.cross_entropy(model(move(x)), move(y))).backward()
        optimizer.step()


def on_cpu(model, loader):
    fit(model, loader)


def on_global(model, loader):
    fit(model, loader, lambda t: t.to(DEVICE))


def by_argument(model, loader, device):
    fit(model, loader, lambda t: t.to(device))


def measure_on_cpu(model, loader):
    return sum(F.cross_entropy(model(x), y).detach().numpy() for x, y in loader) / len(loader)


def script(train=on_cpu, test=measure_on_cpu, **changes):
    loaders = [DataLoader(each, 4) for each in SETS]
    fields = {
        "data": rs.data.Loaders(loaders[:2], test=loaders[2]),
        "model": network,
        "local": rs.Local(train=train),
        "evaluation": rs.Evaluation(function=test),
        "rounds": 2,
    }
    return rs.Simulation(**(fields | changes))
