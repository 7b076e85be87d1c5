"""Recurrent layers in a stack give the numbers of a client alone, and of their equations."""

import pytest
import torch
from torch import nn
from torch.func import functional_call, grad, vmap

from raysim._clients.neural_network.layers.function_overrides import ReplacedFunctions
from raysim._clients.neural_network.layers.vmap_replacements import CELLS, LAYERS

C, B, T, F, H = 3, 2, 5, 3, 4
FLOAT = {"dtype": torch.float64}
DEEP = {"num_layers": 2, "bidirectional": True}
CASES = [
    *[(kind, options) for kind in (nn.LSTM, nn.GRU, nn.RNN) for options in (DEEP, {"bias": False})],
    (nn.RNN, {"nonlinearity": "relu", "batch_first": True}),
    (nn.LSTM, {"proj_size": 2, **DEEP}),
]


def rows(layer):
    """Parameters of three clients."""
    g = torch.Generator().manual_seed(1)
    return {
        n: torch.randn(C, *p.shape, generator=g, **FLOAT) / 2 for n, p in layer.double().named_parameters()
    }


def flat(out):
    return [out] if isinstance(out, torch.Tensor) else [t for part in out for t in flat(part)]


def total(layer):
    """A number that depends on every output and last state, each in its own way."""

    def value(named, x, states):
        out = torch.cat([t.reshape(-1) for t in flat(functional_call(layer, named, (x, states)))])
        return (out * torch.arange(len(out), **FLOAT).cos()).sum()

    return value


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "options"), CASES)
def test_layers(kind, options):
    layer = kind(F, H, **options)
    g = torch.Generator().manual_seed(2)
    x = torch.randn(C, *((B, T) if layer.batch_first else (T, B)), F, generator=g, **FLOAT)
    number = layer.num_layers * (1 + layer.bidirectional)
    h, c = (torch.randn(C, number, B, n, generator=g, **FLOAT) for n in (layer.proj_size or H, H))
    agrees(layer, x, (h, c) if kind is nn.LSTM else h)


@pytest.mark.parametrize("kind", [nn.LSTMCell, nn.GRUCell, nn.RNNCell])
def test_cells(kind):
    h = torch.randn(C, B, H, **FLOAT)
    agrees(kind(F, H), torch.randn(C, B, F, **FLOAT), (h, h + 1) if kind is nn.LSTMCell else h)


def agrees(layer, x, states):
    named, value = rows(layer), total(layer)
    each = lambda t, c: tuple(part[c] for part in t) if isinstance(t, tuple) else t[c]
    with ReplacedFunctions({**LAYERS, **CELLS}):
        loss_C = vmap(value)(named, x, states)
        grad_C = vmap(grad(value, argnums=(0, 1, 2)))(named, x, states)
    for c in range(C):
        own = {n: p[c] for n, p in named.items()}, x[c], each(states, c)
        torch.testing.assert_close(loss_C[c], value(*own))
        found = ({n: g[c] for n, g in grad_C[0].items()}, grad_C[1][c], each(grad_C[2], c))
        torch.testing.assert_close(found, grad(value, argnums=(0, 1, 2))(*own))


def step(kind, p, x, h, c):
    """The equations of torch's documentation."""
    sigmoid, tanh = torch.sigmoid, torch.tanh
    if kind is nn.RNN:
        return tanh(p["weight_ih_l0"] @ x + p["bias_ih_l0"] + p["weight_hh_l0"] @ h + p["bias_hh_l0"]), c
    gates = 4 if kind is nn.LSTM else 3
    a = (p["weight_ih_l0"] @ x + p["bias_ih_l0"]).view(gates, H)
    b = (p["weight_hh_l0"] @ h + p["bias_hh_l0"]).view(gates, H)
    if kind is nn.GRU:
        r, z = sigmoid(a[0] + b[0]), sigmoid(a[1] + b[1])
        return (1 - z) * tanh(a[2] + r * b[2]) + z * h, c
    i, f, o = (sigmoid(a[k] + b[k]) for k in (0, 1, 3))
    c = f * c + i * tanh(a[2] + b[2])
    return o * tanh(c), c


@pytest.mark.parametrize("kind", [nn.LSTM, nn.GRU, nn.RNN])
def test_equations(kind):
    layer = kind(F, H)
    named, x = rows(layer), torch.randn(T, 1, F, **FLOAT)
    with ReplacedFunctions(LAYERS):
        out = vmap(lambda p: functional_call(layer, p, (x,))[0])(named)
    for k in range(C):
        h = c = torch.zeros(H, **FLOAT)
        for t in range(T):
            h, c = step(kind, {n: p[k] for n, p in named.items()}, x[t, 0], h, c)
            torch.testing.assert_close(out[k, t, 0], h)
