"""An experiment with arrays and a network that exist in Python only."""

import torch
from torch import nn

import raysim as rs

X, Y = torch.randn(60, 6, generator=torch.Generator().manual_seed(0)), torch.arange(60) % 3


def arrays(x=X, y=Y, x_test=None, y_test=None):
    """Data whose test set is the training set, unless another is given."""
    return rs.data.Arrays(x, y, x if x_test is None else x_test, y if y_test is None else y_test)


def net(width=8, act=nn.ReLU, bias=True):
    """A factory of small networks."""
    return lambda: nn.Sequential(nn.Linear(6, width, bias=bias), act(), nn.Linear(width, 3))


def experiment(factory=net(), **changes):  # noqa: B008 (nothing changes it)
    """Four clients, three rounds."""
    fields = {
        "data": arrays(),
        "partition": rs.partitions.IID(clients=4),
        "model": rs.models.Custom(factory),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2, batch_size=5),
        "rounds": 3,
    }
    return rs.Simulation(**fields | changes)
