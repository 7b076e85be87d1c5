"""Experiments on PyTorch's loaders."""

import torch
from torch import nn
from torch.utils import data as td

import raysim as rs
from raysim._clients.worker import ClientWorker
from raysim._coordinator.prepare import prepare

X = torch.randn(30, 3, generator=torch.Generator().manual_seed(0))
WHOLE = td.TensorDataset(X, X.argmax(1))
ROWS = [range(5), range(5, 14), range(14, 30)]
SETS = [td.Subset(WHOLE, rows) for rows in ROWS]
SIZES = (5, 9, 16)
KEY = torch.tensor(1)


class Net(nn.Linear):
    def __init__(self):
        super().__init__(3, 3)

    def forward(self, x, scale):
        return scale * super().forward(x)


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, *_ in [(X,)] if loader is None else loader:
        optimizer.zero_grad()
        loss = (model(x, 2) - x).square().mean()
        loss.backward()
        optimizer.step()
    return loss.item()


def of_client(client):
    return td.DataLoader(SETS[client], 4, drop_last=True)


def experiment(data, **fields):
    return rs.Simulation(**{"data": data, "model": Net, "local": rs.Local(train=train), "rounds": 2} | fields)


def opened(sim, part, client):
    with ClientWorker(prepare(sim).setup).loaders.open_loader(part, client, KEY) as loader:
        return loader
