"""Matrix factorisation with sparse embeddings, ``SparseAdam``, and negatives that the data set draws."""

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
    Dataset,
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.users = nn.Embedding(6, 4, sparse=True)
        self.items = nn.Embedding(20, 4, sparse=True)
        self.score = nn.Linear(4, 1, bias=False)

    def forward(self, user, item):
        return self.score(self.users(user) * self.items(item))


class Clicks(Dataset):
    def __init__(self, site, size):
        self.pairs = np.random.default_rng(site).integers((6, 20), size=(size, 2))

    def sample_negatives(self):
        self.negatives = (self.pairs[:, 1] + np.random.randint(1, 20, len(self))) % 20  # noqa: NPY002

    def __len__(self):
        return len(self.pairs)

    def __getitem__(self, index):
        return *self.pairs[index], self.negatives[index]


def load_data(site, size):
    return DataLoader(Clicks(site, size), batch_size=4, shuffle=True)


def train(model, loader):
    sparse = torch.optim.SparseAdam([model.users.weight, model.items.weight], 0.01)
    dense = torch.optim.Adam(model.score.parameters(), 0.01)
    loader.dataset.sample_negatives()
    for user, clicked, other in loader:
        loss = -F.logsigmoid(model(user, clicked) - model(user, other)).mean()
        model.zero_grad()
        loss.backward()
        sparse.step()
        dense.step()
    return {"bpr": loss.item()}


def test(model, loader):
    hits = []
    for user, item in torch.from_numpy(loader.dataset.pairs):
        hits.append(item in model(user, torch.arange(20)).flatten().topk(5).indices)
    return {"HR@5": np.mean(hits)}
