"""Quantile forecasts from an ``IterableDataset``. Training returns the weights of its best epoch."""

import copy

import numpy as np
import torch
from torch import nn
from torch.utils.data import (
    DataLoader,
    IterableDataset,
)

QUANTILES = torch.tensor([0.1, 0.5, 0.9])


def Net():
    return nn.Sequential(nn.Linear(4, 6), nn.ELU(), nn.Linear(6, 3))


class Windows(IterableDataset):
    def __init__(self, series):
        self.series = series

    def __len__(self):
        return len(self.series) - 4

    def __iter__(self):
        for window in self.series.unfold(0, 5, 1):
            yield window[:4], window[4:]


def load_data(site, size):
    return DataLoader(Windows(torch.sin(site + 0.7 * torch.arange(size + 4))), batch_size=4)


def pinball(error):
    return torch.maximum(QUANTILES * error, (QUANTILES - 1) * error).mean()


def train(net, trainloader, valloader, epochs=3):
    optimizer = torch.optim.SGD(net.parameters(), 1.0)
    best = float("inf")
    for _ in range(epochs):
        for past, future in trainloader:
            loss = pinball(future - net(past))
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        score = test(net, valloader)
        if score < best:
            best = score
            weights = copy.deepcopy(net.state_dict())
    return weights


@torch.no_grad()
def test(net, testloader):
    return np.mean([pinball(future - net(past)).item() for past, future in testloader])
