"""Trains convolutional networks on a device."""

import torch
from torch import nn


def train(model, loader, device):
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    for x_B, y_B in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x_B.to(device)), y_B.to(device)).backward()
        optimizer.step()
