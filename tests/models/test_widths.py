"""The networks of Widths and ByClient, and their columns in the server's row."""

import copy

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.batch_norm_buffers import trained_state_tensors
from raysim.models import CNN, MLP, ByClient, Custom, Widths

DATA = rs.data.Digits().load()
X = torch.tensor(DATA.x_test[:6])


class Branches(nn.Module):
    """A skip connection, a concatenation, groups, and channels that are flattened last."""

    def __init__(self):
        super().__init__()
        self.head = nn.Linear(16 * 64, 10)
        self.first = nn.Conv2d(1, 8, 3, padding=1)
        self.second = nn.Conv2d(8, 8, 3, padding=1)
        self.depthwise = nn.Conv2d(16, 16, 3, padding=1, groups=16)
        self.norm = nn.BatchNorm2d(16)
        self.slope = nn.PReLU(16)

    def forward(self, x):
        x = self.first(x).sigmoid()
        x = torch.cat([x, x + self.second(x)], 1)
        x = self.slope(self.norm(self.depthwise(x)))
        return self.head(x.permute(0, 2, 3, 1).flatten(1))


class FixedSize(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(1, 4, 3)
        self.fc1 = nn.Linear(144, 12)
        self.fc2 = nn.Linear(12, 10)

    def forward(self, x):
        x = self.conv(x).view(-1, 144)
        return F.log_softmax(self.fc2(self.fc1(x).relu()), 1)


def encoder():
    layer = nn.TransformerEncoderLayer(8, 2, 16, batch_first=True)
    return nn.Sequential(nn.Flatten(1, 2), layer, nn.Flatten(), nn.Linear(64, 10))


def gated():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.GLU(), nn.Linear(8, 10))


def row(module):
    return torch.cat([t.detach().flatten() for t in trained_state_tensors(module).values()])


def kinds_of(model):
    wide = model.build(DATA)
    return wide, model.kinds(DATA, wide)


@pytest.mark.slow
@pytest.mark.parametrize(
    "model",
    [
        Widths(MLP(hidden=(10, 7))),
        Widths(CNN(norm="batch")),
        Widths(CNN(norm="group")),
        Widths(rs.models.FedCNN()),
        pytest.param(Widths(rs.models.ResNet(depth=20, norm="batch")), marks=pytest.mark.slow),
        Widths(Branches),
        Widths(FixedSize, layers=("fc*",)),
        Widths(encoder, layers=("*.linear1",)),
    ],
    ids=lambda model: type(model.model).__name__,
)
def test_a_narrow_network_is_the_wide_one_with_zeros_elsewhere(model):
    wide, kinds = kinds_of(model)
    assert len(kinds[0].columns_K) > len(kinds[1].columns_K) > len(kinds[2].columns_K)
    for kind in kinds:
        assert torch.equal(row(kind.module), row(wide)[kind.columns_K])
        x_P = torch.zeros_like(row(wide))
        x_P[kind.columns_K] = row(kind.module)
        masked = copy.deepcopy(wide)
        nn.utils.vector_to_parameters(x_P, trained_state_tensors(masked).values())
        torch.testing.assert_close(kind.module.eval()(X), masked.eval()(X))


def test_layers_keep_their_leading_units():
    wide, kinds = kinds_of(Widths(MLP(hidden=(100, 20)), rates=(1, 0.07)))
    narrow = kinds[1].module
    assert str(narrow) == str(MLP(hidden=(7, 2)).build(DATA))
    assert torch.equal(narrow[3].weight, wide[3].weight[:2, :7])


def test_normalisation_over_fewer_channels_is_noted():
    net = nn.Sequential(
        nn.Flatten(), nn.Linear(64, 12), nn.LayerNorm(12), nn.GroupNorm(3, 12), nn.Linear(12, 10)
    )
    _, kinds = kinds_of(Widths(net, rates=(1, 0.5)))
    assert kinds[1].regrouped == ("2", "3")
    assert kinds[1].module(X).shape == (6, 10)


def test_different_networks_have_disjoint_columns():
    same = Branches()
    whole, kinds = kinds_of(ByClient([same, MLP(), same]))
    columns_P = torch.cat([kind.columns_K for kind in kinds])
    assert columns_P.sort().values.tolist() == list(range(len(row(whole))))
    for kind in kinds:
        assert torch.equal(row(kind.module), row(whole)[kind.columns_K])
    torch.testing.assert_close(whole(X), sum(kind.module(X) for kind in kinds) / 3)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Widths(FixedSize), "without fixed sizes"),
        (lambda: Widths(gated), "mix units"),
        (lambda: Widths(encoder), "Widths.layers"),
        (lambda: Widths(MLP(hidden=())), "hidden linear layers"),
        (lambda: Widths(MLP(), layers=("fc",)), "hidden layers are 1"),
        (lambda: Widths(MLP(), rates=(0.5,)), "include 1"),
        (lambda: Widths(MLP(), shares=(0.5, 0.5)), "3 numbers"),
        (lambda: Widths(rs.models.LoRA(MLP())), "lora_A"),
        (lambda: rs.models.LoRA(Widths(MLP())), "cannot adapt"),
        (lambda: ByClient([Widths(MLP())]), "plain models"),
        (lambda: ByClient([]), "empty"),
        (lambda: ByClient([Custom(gated, 0), Custom(gated, 1)]), "differ in output"),
    ],
)
def test_refusals(make, message):
    with pytest.raises(rs.ConfigError, match=message):
        kinds_of(make())
