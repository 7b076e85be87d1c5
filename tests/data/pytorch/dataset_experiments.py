"""Experiments on one PyTorch data set for each client."""

import torch
from torch.utils.data import Dataset, TensorDataset

import raysim as rs

LOCAL = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=3, batch_size=4)


def of_client(client):
    x = torch.randn(10 + client % 4, 5, generator=torch.Generator().manual_seed(client))
    return TensorDataset(x, x[:, :3].argmax(1))


SETS, TEST = [of_client(c) for c in range(6)], of_client(99)


class Mapped(Dataset):
    def __init__(self, data, change):
        self.data, self.change = data, change

    def __len__(self):
        return len(self.data)

    def __getitem__(self, i):
        return self.change(*self.data[i])


def experiment(data, **fields):
    return rs.Simulation(
        **{"data": data, "model": rs.models.MLP(hidden=(8,)), "local": LOCAL, "rounds": 3} | fields
    )


def weights(result):
    return torch.cat([p.detach().flatten() for p in result.model().parameters()])
