"""Torch's random functions with a key: correct distributions, and the same numbers in any stack."""

import math

import pytest
import torch
from torch import nn
from torch.func import vmap
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.keyed_random_functions import KeyedRandomness, draw_batch_axis_first
from raysim._core import streams

KEY = streams.key(3)
N = 40_000


def drawn(function, key=KEY):
    with KeyedRandomness(key):
        return function()


UNIFORM, NORMAL = (0.5, 1 / 12), (0.0, 1.0)
DISTRIBUTIONS = {
    "rand": (lambda: torch.rand(N), UNIFORM),
    "rand with a size": (lambda: torch.rand(size=(N,)), UNIFORM),
    "rand with axes": (lambda: torch.rand((N // 4, 4)), UNIFORM),
    "rand_like": (lambda: torch.rand_like(torch.empty(N)), UNIFORM),
    "randn": (lambda: torch.randn(N), NORMAL),
    "randn_like": (lambda: torch.randn_like(torch.empty(N)), NORMAL),
    "uniform_": (lambda: torch.empty(N).uniform_(-1, 3), (1.0, 16 / 12)),
    "normal_": (lambda: torch.empty(N).normal_(2, 3), (2.0, 9.0)),
    "normal": (lambda: torch.normal(2.0, 3.0, (N,)), (2.0, 9.0)),
    "normal of means": (lambda: torch.normal(torch.full((N,), 2.0), 3.0), (2.0, 9.0)),
    "bernoulli": (lambda: torch.bernoulli(torch.full((N,), 0.3)), (0.3, 0.21)),
    "bernoulli_": (lambda: torch.empty(N).bernoulli_(0.3), (0.3, 0.21)),
    "bernoulli of a number": (lambda: torch.empty(N).bernoulli(0.3), (0.3, 0.21)),
    "exponential_": (lambda: torch.empty(N).exponential_(2.0), (0.5, 0.25)),
    "randint": (lambda: torch.randint(2, 6, (N,)).float(), (3.5, 15 / 12)),
    "randint from zero": (lambda: torch.randint(4, (N,)).float(), (1.5, 15 / 12)),
    "randint by name": (lambda: torch.randint(low=2, high=6, size=(N,)).float(), (3.5, 15 / 12)),
    "randperm": (lambda: torch.randperm(N).float() / N, UNIFORM),
    "dropout": (lambda: F.dropout(torch.ones(N), 0.2), (1.0, 0.2 / 0.8)),
    "dropout in place": (lambda: F.dropout(torch.ones(N), 0.2, inplace=True), (1.0, 0.2 / 0.8)),
    "native dropout": (lambda: torch.native_dropout(torch.ones(N), 0.2, True)[0], (1.0, 0.2 / 0.8)),
    "channels": (lambda: F.dropout2d(torch.ones(N // 8, 4, 1, 2), 0.2), (1.0, 0.2 / 0.8)),
    "alpha dropout": (lambda: F.alpha_dropout(torch.randn(N), 0.3, training=True), NORMAL),
    "random slopes": (lambda: F.rrelu(-torch.ones(N), 0.2, 0.4, training=True), (-0.3, 0.04 / 12)),
    "a distribution of torch's": (lambda: torch.distributions.Normal(2.0, 3.0).sample((N,)), (2.0, 9.0)),
}


@pytest.mark.parametrize("name", DISTRIBUTIONS)
def test_mean_and_variance(name):
    """They are within five standard errors, and torch's generator is not used."""
    function, (mean, variance) = DISTRIBUTIONS[name]
    before = torch.get_rng_state()
    values = drawn(function).flatten().double()
    assert torch.equal(torch.get_rng_state(), before)
    spread = (values.square() - values.mean() ** 2).std().item()
    assert values.mean().item() == pytest.approx(mean, abs=5 * math.sqrt(variance / len(values)) + 1e-9)
    assert values.var().item() == pytest.approx(
        variance, abs=5 * spread / math.sqrt(len(values)) + 1e-2 * variance
    )
    assert torch.equal(values, drawn(function).flatten().double())
    assert not torch.equal(values, drawn(function, streams.key(4)).flatten().double())


def test_draws_are_independent():
    assert len(drawn(lambda: torch.stack([torch.rand(()), torch.rand(()), torch.rand(1)[0]])).unique()) == 3


def test_dropout_with_probability_one_and_zero():
    x = torch.randn(5, 4)
    assert torch.equal(drawn(lambda: F.dropout(x, 1.0)), torch.zeros(5, 4))
    assert drawn(lambda: F.dropout(x, 0.0)) is x
    assert drawn(lambda: F.dropout(x, 0.7, training=False)) is x
    assert torch.equal(drawn(lambda: F.rrelu(x)), F.rrelu(x))


MASK = torch.tensor([[0.0, -1.0, -torch.inf], [0.5, 0.0, 0.0], [0.0, 2.0, 1.0]])
ATTENTIONS = {
    "plain": {},
    "causal": {"is_causal": True},
    "scaled": {"scale": 0.3},
    "mask of numbers": {"attn_mask": MASK},
    "mask of booleans": {"attn_mask": MASK <= 0.5},
    "keys for groups of heads": {"enable_gqa": True},
}


@pytest.mark.parametrize("name", ATTENTIONS)
def test_attention_with_almost_no_dropout_equals_torchs(name):
    more = ATTENTIONS[name]
    heads = 2 if "enable_gqa" in more else 4
    q, k, v = torch.randn(2, 4, 3, 8), torch.randn(2, heads, 3, 8), torch.randn(2, heads, 3, 8)
    got = drawn(lambda: F.scaled_dot_product_attention(q, k, v, dropout_p=1e-9, **more))
    torch.testing.assert_close(got, F.scaled_dot_product_attention(q, k, v, **more))


def test_attention_drops_its_weights():
    q, k, v = torch.zeros(200, 1, 1, 4), torch.zeros(200, 1, 50, 4), torch.ones(200, 1, 50, 1)
    out = drawn(
        lambda: F.scaled_dot_product_attention(q, k, v, dropout_p=0.4)
    ).flatten()  # means of 50 masks over 0.6
    assert out.mean().item() == pytest.approx(1.0, abs=0.05)
    assert out.var().item() == pytest.approx(0.4 / 0.6 / 50, rel=0.4)


@pytest.mark.parametrize(
    "function",
    [
        lambda x: F.dropout(x, 0.5),
        lambda x: nn.functional.feature_alpha_dropout(x[:, :, None], 0.5, training=True),
        lambda x: x + torch.randn_like(x),
        lambda x: x.new_empty(len(x), 1).bernoulli_(0.5) * x,
        lambda x: F.gumbel_softmax(x),
    ],
)
def test_a_stack_draws_the_same_numbers_as_single_rows(function):
    keys, x = streams.key(torch.arange(4)), torch.randn(4, 5, 3)
    alone = torch.stack([drawn(lambda c=c: function(x[c]), keys[c]) for c in range(4)])

    def keyed(x, key):
        with KeyedRandomness(key):
            return function(x)

    assert torch.equal(vmap(keyed)(x, keys), alone)


@pytest.mark.parametrize("axis", [0, 1, 2])
def test_an_examples_numbers_do_not_depend_on_later_examples(axis):
    shape, longer = [3, 4, 5], [3, 4, 5]
    longer[axis] += 2
    few, more = (draw_batch_axis_first(axis, s, lambda s: streams.uniform(KEY, *s)) for s in (shape, longer))
    assert few.shape == tuple(shape)
    assert torch.equal(more.narrow(axis, 0, shape[axis]), few)


@pytest.mark.parametrize(
    "function", [lambda: torch.multinomial(torch.ones(3), 2), lambda: torch.empty(2).cauchy_()]
)
def test_unsupported_functions_are_refused(function):
    with pytest.raises(rs.ConfigError, match="client's key"):
        drawn(function)


def test_a_query_without_keys_gets_zeros_as_in_torch():
    """With left padding under a causal mask, torch returns no NaN, also in the gradient."""
    x, mask = torch.randn(2, 4, 5), torch.ones(4, 4, dtype=torch.bool).tril()
    mask[:, :2] = False
    ours, theirs = x.clone().requires_grad_(), x.clone().requires_grad_()
    out = drawn(lambda: F.scaled_dot_product_attention(ours, ours, ours, mask, dropout_p=1e-9))
    expected = F.scaled_dot_product_attention(theirs, theirs, theirs, mask)
    torch.testing.assert_close(out, expected)
    assert not out[:, :2].any()
    out.square().sum().backward()
    expected.square().sum().backward()
    torch.testing.assert_close(ours.grad, theirs.grad)


@pytest.mark.parametrize(
    "function",
    [
        lambda x: F.dropout(x, 0.3),
        lambda x: F.dropout1d(x[None], 0.3),
        lambda x: F.alpha_dropout(x, 0.3, training=True),
        lambda x: F.rrelu(x, training=True),
    ],
)
def test_dropout_keeps_the_dtype(function):
    x = torch.randn(4, 5, dtype=torch.bfloat16)
    assert drawn(lambda: function(x)).dtype == torch.bfloat16


@pytest.mark.parametrize("both", [False, True])
@pytest.mark.parametrize("kind", [nn.LSTM, nn.GRU, nn.RNN])
def test_recurrent_networks_have_dropout_between_layers(kind, both):
    """Two layers equal one layer, a mask from the key, and another layer."""
    p, key, x = 0.4, streams.key(3), torch.randn(5, 7, 3)
    net = kind(3, 4, 2, dropout=p, batch_first=True, bidirectional=both)
    first, second = (kind(n, 4, batch_first=True, bidirectional=both) for n in (3, 8 if both else 4))
    for layer, number in ((first, 0), (second, 1)):
        layer.load_state_dict(
            {n.replace("l1", "l0"): w for n, w in net.state_dict().items() if f"l{number}" in n}
        )
    with KeyedRandomness(key):
        out, end = net(x)
    between, begun = first(x)
    keep = streams.uniform(streams.key(key, "network", 0), *between.shape) >= p
    expected, ended = second(between * keep / (1 - p))
    torch.testing.assert_close(out, expected)
    for both_layers, *each in zip(
        *((h if kind is nn.LSTM else (h,)) for h in (end, begun, ended)), strict=True
    ):
        torch.testing.assert_close(both_layers, torch.cat(each))
