"""Semi-supervised learning with a frozen teacher, which is a moving average of the student."""

import copy

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    TensorDataset,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.student = nn.Sequential(nn.Linear(4, 6), nn.Tanh(), nn.Dropout(0.2), nn.Linear(6, 2))
        self.teacher = copy.deepcopy(self.student).requires_grad_(False)
        self.register_buffer("center", torch.zeros(2))


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    x = torch.randn(size, 4, generator=rng)
    y = (x.sum(1) > 0).long()
    return DataLoader(TensorDataset(x, y, torch.randn(size, 4, generator=rng)), 4, shuffle=True)


def train(model, loader):
    optimizer = torch.optim.SGD(model.student.parameters(), 0.1)
    for x, y, unlabelled in loader:
        target = model.teacher(unlabelled)
        loss = F.cross_entropy(model.student(x), y) + F.mse_loss(
            model.student(unlabelled), target - model.center
        )
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        model.center = 0.9 * model.center + 0.1 * target.mean(0)
        for average, weight in zip(model.teacher.parameters(), model.student.parameters(), strict=True):
            average.data.lerp_(weight.data, 0.2)
    return model.state_dict(), loss.item()


def test(model, loader):
    x, y, _ = loader.dataset.tensors
    logits = model.teacher.eval()(x)
    return F.cross_entropy(logits, y), (logits.argmax(1) == y).float().mean()
