"""A graph network: items are objects, and a loader of its own joins them to one sparse graph."""

from dataclasses import dataclass

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import (
    DataLoader,
)


@dataclass
class Graph:
    x: torch.Tensor
    adjacency: torch.Tensor
    y: torch.Tensor
    batch: torch.Tensor | None = None


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.eps = nn.Parameter(torch.tensor(0.0))
        self.mlp = nn.Sequential(nn.Linear(3, 6), nn.Tanh())
        self.readout = nn.Linear(6, 1)

    def forward(self, data):
        nodes = self.mlp((1 + self.eps) * data.x + torch.sparse.mm(data.adjacency, data.x))
        return self.readout(torch.zeros(len(data.y), 6).index_add(0, data.batch, nodes)).flatten()


def union(graphs):
    return Graph(
        torch.cat([graph.x for graph in graphs]),
        torch.block_diag(*[graph.adjacency for graph in graphs]).to_sparse(),
        torch.stack([graph.y for graph in graphs]),
        torch.repeat_interleave(torch.tensor([len(graph.x) for graph in graphs])),
    )


class GraphLoader(DataLoader):
    def __init__(self, graphs):
        super().__init__(graphs, batch_size=4, shuffle=True, collate_fn=union)


def load_data(site, size):
    rng = torch.Generator().manual_seed(site)
    atoms = [torch.randn(3 + index % 4, 3, generator=rng) for index in range(size)]
    return GraphLoader([Graph(x, (torch.cdist(x, x) < 2).float(), x.mean()) for x in atoms])


def train(model, loader):
    optimizer = torch.optim.RMSprop(model.parameters(), 1e-3)
    for data in loader:
        loss = F.mse_loss(model(data), data.y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss.item()


def test(model, loader):
    errors = torch.cat([model(data) - data.y for data in loader])
    return {"mae": errors.abs().mean().item()}
