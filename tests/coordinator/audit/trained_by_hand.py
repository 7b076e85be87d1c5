"""Networks, and their training written out in PyTorch."""

import copy

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from tests.coordinator.audit.audited_experiments import SHARES, assert_weights
from tests.support.plain import X, Y, made

PLAIN = "plain copies of the model"


class Net(nn.Module):
    def __init__(self, between=None):
        super().__init__()
        self.body, self.between, self.head = nn.Linear(6, 8), between or nn.Identity(), nn.Linear(8, 3)

    def forward(self, x):
        return self.head(self.between(self.body(x)).tanh())


class Merging(Net):
    """An adapter that is added to its frozen weight in evaluation mode."""

    def __init__(self):
        super().__init__()
        self.body.requires_grad_(False)
        self.down, self.up = nn.Parameter(torch.randn(2, 6)), nn.Parameter(torch.randn(8, 2) / 9)
        self.merged = False

    def train(self, mode=True):
        if self.merged == mode:
            self.body.weight.data += (-1 if mode else 1) * (self.up @ self.down).detach()
            self.merged = not mode
        return super().train(mode)

    def forward(self, x):
        return self.head((self.body(x) + (0 if self.merged else x @ self.down.T @ self.up.T)).tanh())


def by_hand(build, make_optimizer, mu=0.0, rounds=2):
    """The network after some rounds of FedAvg or FedProx, in evaluation mode."""
    new = lambda: made(build)().train()
    weights = new().state_dict()
    for _ in range(rounds):
        ends = []
        for share in SHARES:
            net = new()
            net.load_state_dict(weights)
            optimizer = make_optimizer(net.parameters())
            for batch in torch.tensor(share).split(8):
                optimizer.zero_grad()
                loss = F.cross_entropy(net(X[batch]), Y[batch])
                if mu:
                    loss += mu / 2 * sum((p - weights[n]).square().sum() for n, p in net.named_parameters())
                loss.backward()
                optimizer.step()
            ends.append({name: t * len(share) / 60 for name, t in net.state_dict().items()})
        mean = {name: sum(end[name] for end in ends) for name in weights}
        weights = {name: t if weights[name].is_floating_point() else t.round() for name, t in mean.items()}
    net = new()
    net.load_state_dict(weights)
    return net.eval()


def assert_as_by_hand(result, net):
    with torch.no_grad():
        expected = copy.deepcopy(net.state_dict())
        out = net(X)
        torch.testing.assert_close(result.model()(X), out, rtol=1e-4, atol=1e-5)
    assert result.metrics["loss"].iloc[-1] == pytest.approx(F.cross_entropy(out, Y).item(), rel=1e-5)
    expected.pop("body.weight", None) if isinstance(net, Merging) else None  # it is merged there
    assert_weights(result, expected, 1e-5)
