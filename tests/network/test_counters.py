"""A network that counts its steps trains as its copies do in plain PyTorch, however it counts."""

import copy
import itertools

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs

X = torch.randn(40, 4, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
COUNTERS = {
    "count": itertools.count,
    "iterator": lambda: iter(range(10**6)),
    "integer": int,
    "NumPy": lambda: np.int64(0),
    "tensor": lambda: torch.zeros(()),
}


class WarmingUp(nn.Module):
    def __init__(self, steps):
        super().__init__()
        self.head, self.steps = nn.Linear(4, 3), steps

    def count(self):
        if hasattr(self.steps, "__next__"):
            return next(self.steps)
        self.steps = self.steps + 1
        return self.steps

    def forward(self, x):
        return self.head(x) * (0.1 if self.training and self.count() < 50 else 1.0)


@pytest.mark.filterwarnings(
    "ignore:Pickle, copy, and deepcopy:DeprecationWarning"
)  # of itertools, in Python 3.12
@pytest.mark.parametrize("kind", COUNTERS)
def test_the_warm_up_ends(kind):
    net = WarmingUp(COUNTERS[kind]())
    local = rs.Local(rs.optimizers.SGD(0.1), steps=70)
    sim = rs.Simulation(data=(X, Y, -X, Y), partition=rs.partitions.IID(1), model=net, local=local, rounds=2)
    with pytest.warns(UserWarning, match="'steps' changes from call to call"):
        result = sim.run(None)
    for _ in range(2):
        own = copy.deepcopy(net)
        optimizer = torch.optim.SGD(own.parameters(), 0.1)
        for _ in range(70):
            optimizer.zero_grad()
            nn.functional.cross_entropy(own(X), Y).backward()
            optimizer.step()
        net.load_state_dict(own.state_dict())
    torch.testing.assert_close(result.model().head.weight, net.head.weight)
