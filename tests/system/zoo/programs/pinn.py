"""A physics-informed network for u' = -u in float64, with L-BFGS. Its test needs gradients."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import (
    DataLoader,
)


def Net():
    return nn.Sequential(nn.Linear(1, 5), nn.Tanh(), nn.Linear(5, 1)).double()


def load_data(site, size):
    return DataLoader(np.random.default_rng(site).random((size, 1)), batch_size=size)


def residual(net, t):
    u = net(t.requires_grad_())
    (slope,) = torch.autograd.grad(u.sum(), t, create_graph=True)
    return (slope + u).square().mean() + (net(t.new_zeros(1)) - 1).square().sum()


def train(net, loader):
    optimizer = torch.optim.LBFGS(net.parameters(), lr=0.3, max_iter=3)
    (points,) = loader

    def closure():
        optimizer.zero_grad()
        loss = residual(net, points)
        loss.backward()
        return loss

    optimizer.step(closure)
    return residual(net, points).item()


def test(net, loader):
    return residual(net, next(iter(loader))).item()
