"""A stored model is the trained one, or an error, whatever has become of the files that its frozen parts came from."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import raysim as rs
from raysim._experiment.storage import frozen_weights

X = torch.linspace(0, 1, 3 * 64).view(3, 1, 8, 8)


class Pretrained(nn.Module):
    """A frozen layer, an order of features and a scale outside the state_dict, all from a file."""

    def __init__(self):
        super().__init__()
        given = torch.load("backbone.pt")
        self.backbone = nn.Linear(64, 16, bias=False).requires_grad_(False)
        self.backbone.weight.copy_(given["weight"])
        self.register_buffer("order", given["order"])
        self.register_buffer("scale", given["scale"], persistent=False)
        self.head = nn.Linear(16, 10)

    def forward(self, x):
        return self.head(self.backbone(x.flatten(1))[:, self.order] * self.scale)


def write_backbone(flipped=""):
    """A flipped tensor keeps its sums."""
    parts = {
        "weight": torch.arange(1024.0).view(16, 64).sin(),
        "order": torch.arange(16),
        "scale": torch.linspace(0, 1, 16),
    }
    torch.save(
        {name: each.flip(0) if name == flipped else each for name, each in parts.items()}, "backbone.pt"
    )


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch, blank_figures):
    monkeypatch.chdir(tmp_path)
    write_backbone()


def train(model=Pretrained):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=1)
    return rs.Simulation(
        data=rs.data.Digits(), partition=rs.partitions.IID(2), model=model, local=local, rounds=1
    ).run("run")


@pytest.mark.slow
@pytest.mark.parametrize("flipped", ["weight", "order", "scale"])
def test_small_frozen_parts_come_from_the_folder(flipped):
    trained = train().model()
    write_backbone(flipped)
    given = Pretrained()
    for result in (rs.Result.read("run"), rs.Result.read("run", network=given)):
        assert torch.equal(result.model()(X), trained(X))
        result.save("net.safetensors")
        torch.testing.assert_close(load_file("net.safetensors"), dict(trained.state_dict()))
    assert torch.equal(given.backbone.weight, torch.load("backbone.pt")["weight"])


def test_large_ones_must_be_those_of_the_run(monkeypatch):
    monkeypatch.setattr(frozen_weights, "LIMIT", 1000)
    trained, right = train().model(), Pretrained()
    write_backbone("weight")
    for result in (rs.Result.read("run"), rs.Result.read("run", network=Pretrained())):
        for use in (result.model, lambda: result.save("net.pt2")):  # noqa: B023
            with pytest.raises(rs.ConfigError, match=r"'backbone.weight'.*Restore the files.*network="):
                use()
        assert set(result.weights()) == {"head.weight", "head.bias"}
    assert torch.equal(rs.Result.read("run", network=right).model()(X), trained(X))
    write_backbone()
    assert torch.equal(rs.Result.read("run").model()(X), trained(X))


def test_a_folder_without_the_file_is_refused_once_the_weights_differ(tmp_path):
    trained, right = train().model(), Pretrained()
    (tmp_path / "run" / frozen_weights.FILE).unlink()
    assert torch.equal(rs.Result.read("run").model()(X), trained(X))
    torch.save(torch.load("backbone.pt") | {"weight": torch.ones(16, 64)}, "backbone.pt")
    with pytest.raises(rs.ConfigError, match=r"other weights.*network="):
        rs.Result.read("run").model()
    with pytest.warns(UserWarning, match="taken from the given network"):
        assert torch.equal(rs.Result.read("run", network=right).model()(X), trained(X))


def test_each_kind_of_client_gets_its_own_frozen_parts():
    result = train(rs.models.ByClient([rs.models.Linear(), rs.models.Custom(Pretrained)]))
    client = result.kinds.index(1)
    trained = result.model(client=client)
    write_backbone("weight")
    assert torch.equal(rs.Result.read("run").model(client=client)(X), trained(X))
