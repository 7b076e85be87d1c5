"""Metric learning on triplets, with the whole network in bfloat16."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    TensorDataset,
)


def Net():
    return nn.Sequential(nn.Linear(4, 6), nn.ReLU(), nn.Linear(6, 3)).to(torch.bfloat16)


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    anchor, noise, negative = torch.randn(3, size, 4, generator=rng).bfloat16()
    return DataLoader(TensorDataset(anchor, anchor + noise / 4, negative), batch_size=4, shuffle=True)


def triplet_loss(model, triplet):
    return F.triplet_margin_loss(*(model(x).float() for x in triplet))


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for triplet in loader:
        loss = triplet_loss(model, triplet)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(model, loader):
    return triplet_loss(model, loader.dataset.tensors).item()
