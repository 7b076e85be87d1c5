"""Exported networks compute the same in torch, safetensors and ONNX without raysim."""

import numpy as np
import pytest
import torch
from onnx.reference import ReferenceEvaluator
from safetensors.torch import load_file
from torch import nn

from raysim._clients.neural_network.export import convert_user_inputs, example_inputs, save_network
from raysim._core.interfaces import Dataset, Input
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import ConfigError


class Tied(nn.Module):
    """One weight in two places, a buffer, normalisation and dropout, with two inputs by keyword."""

    def __init__(self):
        super().__init__()
        self.embed, self.norm, self.out = nn.Embedding(7, 4), nn.BatchNorm1d(4), nn.Linear(4, 7, bias=False)
        self.out.weight = self.embed.weight
        self.drop = nn.Dropout(0.5)
        self.register_buffer("scale", torch.tensor(2.0))

    def forward(self, tokens, mask):
        x = (self.embed(tokens) * mask.unsqueeze(-1)).mean(1)
        return self.out(self.drop(self.norm(x))) * self.scale


@pytest.fixture(scope="module")
def tied():
    """Return the network with statistics of some data, and three examples."""
    generator = torch.Generator().manual_seed(0)
    net = Tied()
    tokens = torch.randint(0, 7, (5, 3), generator=generator)
    few = {"tokens": tokens, "mask": (tokens > 1).float()}
    net(**few)
    return net, few


def test_weights_load_into_a_new_network_by_their_names(tied, tmp_path):
    net, few = tied
    save_network(net, tmp_path / "net.safetensors", lambda: pytest.fail("weights need no inputs"))
    again = Tied()
    again.load_state_dict(load_file(tmp_path / "net.safetensors"))
    assert torch.equal(again.eval()(**few), net.eval()(**few))


@pytest.mark.slow
def test_a_program_computes_the_same_for_any_number_of_examples(tied, tmp_path):
    net, few = tied
    save_network(net, tmp_path / "net.pt2", lambda: convert_user_inputs(few))
    program = torch.export.load(tmp_path / "net.pt2").module()
    for n in (1, 5):
        some = {name: t[:n] for name, t in few.items()}
        assert torch.allclose(program(**some), net.eval()(**some), atol=1e-6)


@pytest.mark.slow
def test_onnx_computes_the_same_for_any_number_of_examples(tied, tmp_path):
    net, few = tied
    save_network(net, tmp_path / "net.onnx", lambda: convert_user_inputs(few))
    [out] = ReferenceEvaluator(str(tmp_path / "net.onnx")).run(None, {n: t.numpy() for n, t in few.items()})
    assert np.allclose(out, net.eval()(**few).detach(), atol=1e-5)


def test_inputs_have_the_form_that_the_network_takes():
    made = lambda x, **more: Dataset(
        x, np.zeros(len(x), np.int64), x[:0], np.zeros(0), CrossEntropy(), 2, **more
    )
    images = np.ones((2, 1, 4, 3), np.float32)
    few = lambda net, data: {name: tuple(t.shape) for name, t in example_inputs(net, data).items()}
    assert few(nn.Conv2d(1, 2, 3), made(images)) == {"": (5, 1, 4, 3)}
    assert few(nn.LSTM(3, 2, batch_first=True), made(images)) == {"": (5, 4, 3)}
    packed = made(
        np.ones((2, 6), np.int64), inputs=(Input("tokens", (4,), "int64"), Input("mask", (2,), "bool"))
    )
    assert few(nn.Identity(), packed) == {"tokens": (5, 4), "mask": (5, 2)}


class Branching(nn.Module):
    """It branches on values, which a program cannot do."""

    def forward(self, x):
        return x if x.sum() > 0 else -x


class Noisy(nn.Module):
    """It draws random numbers in evaluation mode too."""

    def forward(self, x):
        return x + torch.rand_like(x)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("net", "name", "said"),
    [
        (
            nn.Linear(2, 2),
            "net.pkl",
            r"saved as .safetensors \(weights\), .pt2 \(torch.export\) or .onnx, got 'net.pkl'",
        ),
        (nn.Linear(2, 2), "no/net.onnx", "does not exist"),
        (Branching(), "net.pt2", "cannot be exported: .*Its weights can still be saved"),
        (Noisy(), "net.pt2", "different outputs"),
    ],
)
def test_a_refused_export_leaves_no_file(net, name, said, tmp_path):
    with pytest.raises(ConfigError, match=said) as error:
        save_network(net, tmp_path / name, lambda: convert_user_inputs(np.ones((3, 2), np.float32)))
    assert "\n" not in str(error.value)
    assert not list(tmp_path.iterdir())
