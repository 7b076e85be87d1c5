"""Several labels for an example, with ``DataParallel``, a weighted sampler and weights from the data set."""

import torch
from sklearn.metrics import f1_score
from torch import nn
from torch.utils.data import (
    DataLoader,
    TensorDataset,
    WeightedRandomSampler,
)


def Net():
    return nn.DataParallel(nn.Sequential(nn.Linear(5, 6), nn.ReLU(), nn.Linear(6, 3)))


class Findings(TensorDataset):
    def __init__(self, x):
        self.labels = (x[:, :3] > 0.3).float()
        self.pos_weight = len(x) / (1 + self.labels.sum(0))
        super().__init__(x, self.labels)


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    dataset = Findings(torch.randn(size, 5, generator=rng))
    return DataLoader(dataset, 4, sampler=WeightedRandomSampler(1 + dataset.labels.sum(1), size))


def train(model, loader):
    criterion = nn.BCEWithLogitsLoss(pos_weight=loader.dataset.pos_weight)
    optimizer = torch.optim.SGD(model.module.parameters(), 0.1)
    for x, y in loader:
        loss = criterion(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return model.state_dict(), len(loader.dataset), {"loss": loss.item()}


def test(model, loader):
    x, y = loader.dataset.tensors
    return {"f1": f1_score(y, model(x) > 0, average="micro")}
