"""Experiments whose clients have networks of several kinds."""

from dataclasses import dataclass

import numpy as np
import torch
from torch import nn

import raysim as rs
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim._core.client_kinds import Assign, Kind, ModelWithKinds

HIDDEN = (8, 4, 2)
KIND_N = np.array([2, 0, 1, 2, 1, 0])
SIZES = (9, 5, 8, 6, 7, 10)
SHARES = [part.tolist() for part in torch.arange(sum(SIZES)).split(SIZES)]
X = torch.randn(sum(SIZES), 5, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)


def network(hidden, norm):
    between = [nn.BatchNorm1d(hidden)] if norm else []
    return nn.Sequential(nn.Linear(5, hidden), nn.Tanh(), *between, nn.Linear(hidden, 3))


def corner(tensor):
    return tuple(map(slice, tensor.shape))


@dataclass(frozen=True)
class Nested(ModelWithKinds):
    norm: bool = False
    shares: tuple[float, ...] | None = None
    assign: Assign = tuple(KIND_N.tolist())

    def build(self, dataset):
        return network(HIDDEN[0], self.norm)

    def kinds(self, dataset, module):
        kinds = []
        for hidden in HIDDEN:
            narrow = network(hidden, self.norm)
            columns = []
            first = 0
            for wide, own in zip(
                trained_state_tensors(module).values(), trained_state_tensors(narrow).values(), strict=True
            ):
                numbers = first + torch.arange(wide.numel()).view(wide.shape)
                columns.append(numbers[corner(own)].flatten())
                first += wide.numel()
            kinds.append(Kind(f"hidden {hidden}", narrow, torch.cat(columns)))
        return kinds


def experiment(**changes):
    settings = {
        "data": rs.data.Arrays(X, Y, X, Y),
        "partition": rs.partitions.Explicit(SHARES),
        "model": Nested(),
        "local": rs.Local(rs.optimizers.SGD(lr=0.2), steps=2),
        "rounds": 3,
    }
    return rs.Simulation(**settings | changes)
