"""Where ``Table`` standardises unasked, weights mean what they mean in plain PyTorch, going in and coming out."""

import copy

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import raysim as rs

X = torch.from_numpy(np.random.default_rng(0).normal(size=(120, 1))).float()
PRICES, TINY = (3e5, 5e4), (0.05, 0.01)


def experiment(model, unit=PRICES, rounds=3, **fields):
    rows = pd.DataFrame({"size": X[:, 0].numpy(), "price": unit[0] + unit[1] * X[:, 0].numpy()})
    return rs.Simulation(
        data=rs.data.Table(rows, y="price", standardize="none", **fields),
        partition=rs.partitions.IID(2),
        model=model,
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=5),
        evaluation=rs.Evaluation(metrics=[rs.metrics.R2()]),
        rounds=rounds,
    )


def mlp(bias=True):
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(1, 8), nn.Tanh(), nn.Linear(8, 1, bias=bias))


class WideAndDeep(nn.Module):
    def __init__(self):
        super().__init__()
        self.wide, self.deep = nn.Linear(1, 1), mlp()

    def forward(self, x):
        return (self.wide(x) + self.deep(x)) / 2 + 0.5


def frozen_head():
    net = mlp()
    net[2].requires_grad_(False)
    return net


@torch.no_grad()
def r2(net, unit=PRICES):
    y = unit[0] + unit[1] * X
    return float(1 - (net(X) - y).square().mean() / y.var())


def loaded(net, weights):
    net = copy.deepcopy(net)
    assert not net.load_state_dict(weights, strict=False).unexpected_keys
    return net


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "unit"), [(mlp, PRICES), (mlp, TINY), (WideAndDeep, PRICES), (frozen_head, PRICES)]
)
def test_weights_leave_in_the_unit_and_a_second_run_begins_with_their_predictions(make, unit, tmp_path):
    net = make()
    first = experiment(net, unit, rounds=5).run(None)
    first.save(tmp_path / "a.safetensors")
    for weights in (first.model().state_dict(), load_file(tmp_path / "a.safetensors"), first.weights()):
        plain = loaded(net, weights)
        assert r2(plain, unit) > 0.7  # a frozen head learns slowly; weights without the unit give below -20
    before = copy.deepcopy(plain.state_dict())
    for given in (first.model(), plain):
        second = experiment(given, unit).run(None)
        assert second.metrics["r2"].iloc[0] == pytest.approx(first.metrics["r2"].iloc[-1], abs=1e-4)
    assert r2(loaded(plain, second.weights()), unit) > r2(plain, unit)
    torch.testing.assert_close(plain.state_dict(), before)


@pytest.mark.slow
def test_a_stored_run_gives_weights_in_the_unit_without_its_network(tmp_path):
    net = loaded(nn.Linear(1, 1), {"weight": torch.tensor([[3e4]]), "bias": torch.tensor([2.8e5])})
    experiment(net, rounds=1).run(tmp_path / "run")
    resumed = rs.resume(tmp_path / "run", experiment(net))
    assert torch.equal(resumed.x_P, experiment(net).run(None).x_P)
    assert r2(loaded(net, rs.Result.read(tmp_path / "run").weights())) > 0.95
    assert r2(rs.Result.read(tmp_path / "run", network=net).model()) > 0.95


@pytest.mark.slow
def test_adapters_of_a_network_that_came_in_the_unit(tmp_path):
    import peft

    base = loaded(mlp(), experiment(mlp(), (2.8e5, 4e4)).run(None).weights())
    result = experiment(rs.models.LoRA(base, rank=1, alpha=1)).run(None)
    result.save(tmp_path / "adapters")
    theirs = peft.PeftModel.from_pretrained(copy.deepcopy(base), tmp_path / "adapters")
    torch.testing.assert_close(theirs(X), result.model()(X), rtol=1e-4, atol=0)
    assert r2(theirs) > r2(base)


def test_clients_with_networks_of_their_own():
    nets = [mlp(), nn.Linear(1, 1)]
    result = experiment(rs.models.ByClient(nets, assign=[0, 1])).run(None)
    assert all(r2(loaded(net, result.weights(client))) > 0.8 for client, net in enumerate(nets))


@pytest.mark.slow
def test_a_network_without_a_layer_for_the_unit(tmp_path):
    unit, net = (5, 2), mlp(bias=False)
    result = experiment(net, unit).run(None)
    assert r2(result.model(), unit) > 0.8
    for leave in (result.weights, lambda: result.save(tmp_path / "a.safetensors")):
        with pytest.raises(rs.ConfigError, match=r"with a bias, or set Table.standardize_y=false"):
            leave()
    with pytest.raises(RuntimeError, match="predict_standardised_targets"):
        net.load_state_dict(result.model().state_dict())
    result.save(tmp_path / "a.pt2")
    assert r2(torch.export.load(tmp_path / "a.pt2").module(), unit) > 0.8
    plain = loaded(net, experiment(net, unit, rounds=10, standardize_y=False).run(None).weights())
    assert r2(plain, unit) > 0.8
    with pytest.raises(rs.ConfigError, match=r"already predicts.*standardize_y=false"):
        experiment(plain, unit).run(None)
    assert experiment(plain, unit, standardize_y=False).run(None).metrics["r2"].iloc[0] > 0.8


def test_a_network_that_plain_pytorch_has_fitted_to_tiny_targets():
    net = mlp()
    with torch.no_grad():  # large weights that cancel, as plain training leaves them
        hidden = torch.cat([net[:2](X), torch.ones_like(X)], 1).double()
        start = torch.cat([net[2].weight[0], net[2].bias]).double()
        missing = TINY[0] + TINY[1] * X[:, 0] - hidden @ start
        fitted = start + torch.linalg.pinv(hidden, rtol=1e-3) @ missing
    net[2].load_state_dict({"weight": fitted[None, :-1], "bias": fitted[-1:]})
    with pytest.raises(rs.ConfigError, match=r"tiny values.*standardize_y=false"):
        experiment(net, TINY).run(None)
    assert experiment(net, TINY, standardize_y=False).run(None).metrics["r2"].min() > 0.95
