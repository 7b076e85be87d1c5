"""Fine-tuning that thaws the backbone in the second round, and distils from a copy of the received model."""

import copy

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    Subset,
    TensorDataset,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.backbone = nn.Linear(4, 6).requires_grad_(False)
        self.head = nn.Linear(6, 2)
        self.unused_head = nn.Linear(6, 5)

    def forward(self, x):
        return self.head(self.backbone(x).relu())


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    x = torch.randn(size, 4, generator=rng)
    y = (x.sum(1) > 0).long()
    return DataLoader(Subset(TensorDataset(x, y), range(1, size)), batch_size=4, shuffle=True)


def train(model, loader, client):
    teacher = copy.deepcopy(model).requires_grad_(False)
    model.backbone.requires_grad_(client.round >= 1)
    optimizer = torch.optim.SGD([p for p in model.parameters() if p.requires_grad], 0.1)
    for x, y in loader:
        logits = model(x)
        loss = F.cross_entropy(logits, y) + 0.5 * F.cross_entropy(logits, teacher(x).softmax(1))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(model, loader):
    correct = sum((model(x).argmax(1) == y).sum().item() for x, y in loader)
    return {"accuracy": correct / len(loader.dataset)}
