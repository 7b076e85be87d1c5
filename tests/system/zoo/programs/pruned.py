"""A network pruned by ``torch.nn.utils.prune``, with hooks and masks, trained on adversarial examples."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import prune
from torch.utils.data import (
    DataLoader,
    TensorDataset,
)


def Net():
    net = nn.Sequential(nn.Linear(4, 8), nn.ReLU(), nn.Linear(8, 2))
    prune.l1_unstructured(net[0], "weight", amount=0.5)
    return net


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    x = torch.randn(size, 4, generator=rng)
    y = (x.sum(1) > 0).long()
    return DataLoader(TensorDataset(x, y), batch_size=4, shuffle=True)


def fgsm(model, x, y):
    x = x.clone().requires_grad_()
    F.cross_entropy(model(x), y).backward()
    return x.detach() + 0.1 * x.grad.sign()


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        loss = F.cross_entropy(model(fgsm(model, x, y)), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(model, loader):
    x, y = loader.dataset.tensors
    return {"loss": F.cross_entropy(model(x), y), "robust_loss": F.cross_entropy(model(fgsm(model, x, y)), y)}
