"""Functions without a batching rule on a GPU give the numbers of a client alone."""

import math

import pytest
import torch
from torch import nn
from torch.func import functional_call, grad, vmap
from torch.nn import functional as F

from raysim._clients.neural_network.layers.function_overrides import ReplacedFunctions
from raysim._clients.neural_network.layers.vmap_replacements import OTHERS, stackable

C, B, H, L, S, E = 3, 2, 4, 5, 6, 8
FLOAT = {"dtype": torch.float64}


def draw(*shape):
    return torch.randn(shape, generator=torch.Generator().manual_seed(sum(shape)), **FLOAT)


def in_a_stack():
    return stackable(torch.device("cpu"), False, "cuda")


def attention_agrees(mask=None, shared=False, heads=H, **options):
    """Outputs and gradients, by the mask too, are those of each client alone."""
    given = (draw(C, B, H, L, E), draw(C, B, heads, S, E), draw(C, B, heads, S, E) + 1, mask)
    weight = draw(B, H, L, E)
    value = lambda *given: (F.scaled_dot_product_attention(*given, **options) * weight).sum()
    axes = (0, 0, 0, None if shared or mask is None else 0)
    by = (0, 1, 2, 3) if mask is not None and mask.is_floating_point() else (0, 1, 2)
    with in_a_stack():
        loss_C, grads = vmap(value, axes)(*given), vmap(grad(value, argnums=by), axes)(*given)
    for c in range(C):
        own = [t if axis is None else t[c] for t, axis in zip(given, axes, strict=True)]
        torch.testing.assert_close(loss_C[c], value(*own))
        torch.testing.assert_close([g[c] for g in grads], list(grad(value, argnums=by)(*own)))


@pytest.mark.parametrize("shape", [(L, S), (1, 1, L, S), (B, 1, L, S), (H, L, S)])
@pytest.mark.parametrize("shared", [True, False])
def test_masks(shape, shared):
    mask = draw(*(() if shared else (C,)), *shape)
    attention_agrees(mask, shared)
    attention_agrees((mask > -1).index_fill(-1, torch.tensor([0]), True), shared)


@pytest.mark.parametrize("options", [{"is_causal": True}, {"scale": 0.3}, {"heads": 2, "enable_gqa": True}])
def test_options_of_attention(options):
    attention_agrees(**options)


def test_equation_of_attention():
    q, k, v = draw(C, B, H, L, E), draw(C, B, H, S, E), draw(C, B, H, S, E) + 1
    mask = torch.ones(L, S, dtype=torch.bool).tril()
    with in_a_stack():
        out = vmap(lambda q, k, v: F.scaled_dot_product_attention(q, k, v, mask))(q, k, v)
    weights = (q @ k.mT / math.sqrt(E)).masked_fill(~mask, -torch.inf).exp()
    torch.testing.assert_close(out, weights / weights.sum(-1, keepdim=True) @ v)


class Bags(nn.Module):
    def __init__(self, **options):
        super().__init__()
        self.table, self.options = nn.Embedding(9, 3), options

    def forward(self, x):
        return F.embedding_bag(x.abs().mul(3).long().clamp(max=8), self.table.weight, **self.options)


class Pair(nn.Bilinear):
    def forward(self, x):
        return super().forward(x, x + 1)


@pytest.mark.parametrize(
    "layer",
    [
        nn.RMSNorm(E),
        nn.utils.parametrizations.weight_norm(nn.Linear(E, 3)),
        nn.utils.parametrizations.weight_norm(nn.Linear(E, 3), dim=None),
        Pair(E, E, 3),
        Bags(),
        Bags(mode="max"),
        Bags(mode="sum", padding_idx=2),
        Bags(padding_idx=2),
    ],
    ids=str,
)
def test_layers(layer):
    named = {n: p.detach().double() + draw(C, *p.shape) / 4 for n, p in layer.double().named_parameters()}
    x = draw(C, 4, E)
    value = lambda named, x: (functional_call(layer, named, (x,)) + 1).square().sum()
    with ReplacedFunctions(OTHERS):
        loss_C, grad_C = vmap(value)(named, x), vmap(grad(value))(named, x)
    for c in range(C):
        own = {n: p[c] for n, p in named.items()}
        torch.testing.assert_close(loss_C[c], value(own, x[c]))
        torch.testing.assert_close({n: g[c] for n, g in grad_C.items()}, grad(value)(own, x[c]))
