"""A network that counts its steps trains as its copies do in plain PyTorch, however it counts."""

import copy

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs

X = torch.randn(40, 4, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)


def count_from(start=0):
    return iter(range(start, 10**6))


COUNTERS = {
    "iterator": count_from,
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


@pytest.mark.slow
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


def short_rounds(net, rounds=8, **fields):
    fields = {"local": rs.Local(rs.optimizers.SGD(0.1), steps=10)} | fields
    return rs.Simulation(
        data=(X, Y, -X, Y), partition=rs.partitions.IID(1), model=net, rounds=rounds, **fields
    )


def test_the_form_own_trains_it_like_a_network_with_an_integer():
    net = WarmingUp(count_from())
    twin = copy.deepcopy(net)
    twin.steps = 0
    result = short_rounds(net, execution=rs.Execution(form="own")).run(None)
    with pytest.warns(UserWarning, match="Each local training begins"):
        assert torch.equal(result.x_P, short_rounds(twin).run(None).x_P)


def test_a_training_function_can_count_across_rounds():
    def descend(model, steps):
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        for _ in range(steps):
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(X), Y).backward()
            optimizer.step()

    def train(model, loader, client):
        model.steps = count_from(10 * client.round)
        descend(model, 10)

    net = WarmingUp(count_from())
    result = short_rounds(net, local=rs.Local(train=train)).run(None)
    descend(net, 80)
    torch.testing.assert_close(result.model().head.weight, net.head.weight)


@pytest.mark.slow
@pytest.mark.parametrize(("start", "rounds"), [(0, 5), (50, 8)])
def test_a_counter_without_an_effect_on_the_run_is_not_refused(start, rounds):
    net = nn.Sequential(nn.Dropout(), WarmingUp(count_from(start)))
    with pytest.warns(UserWarning, match="changes from call to call"):
        short_rounds(net, rounds).run(None)


class Noise(nn.Module):
    def __init__(self):
        super().__init__()
        self.generator = np.random.default_rng(0)

    def forward(self, x):
        return x + self.generator.normal() if self.training else x


@pytest.mark.parametrize("build", [Noise, lambda: nn.utils.spectral_norm(nn.Linear(4, 4))])
def test_a_counter_is_not_blamed_for_other_changes(build):
    net = nn.Sequential(build(), WarmingUp(count_from(50)))
    with pytest.warns(UserWarning, match="plain copies"):
        result = short_rounds(net, local=rs.Local(rs.optimizers.SGD(0.1), steps=1)).run(None)
    assert result.status == "finished"
