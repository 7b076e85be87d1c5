"""DeepReLU and TwoLayer: initial distribution, frozen layers, and linear convergence."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.neural_network import torch_generator
from raysim._core import streams
from raysim.models import DeepReLU, TwoLayer
from tests.support.experiments import arrays, digits


def dataset(features=20, outputs=3):
    x = np.zeros((4, features), np.float32)
    y = np.zeros((4, outputs), np.float32)
    return rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y).load()


def built(model, **shape):
    with torch_generator.seeded(streams.key("tests")):
        return model.build(dataset(**shape))


def linears(net):
    return [m for m in net if isinstance(m, torch.nn.Linear)]


def moments_are(weight, variance):
    """Check mean and variance of N(0, variance) up to five standard errors."""
    n = weight.numel()
    assert abs(weight.mean()) < 5 * (variance / n) ** 0.5
    assert abs(weight.var() / variance - 1) < 5 * (2 / n) ** 0.5


def test_initial_distribution_of_deep_relu():
    *hidden, v = linears(built(DeepReLU(width=300, depth=3), features=50, outputs=20))
    assert [tuple(m.weight.shape) for m in hidden] == [(300, 50), (300, 300), (300, 300)]
    for layer in hidden:
        moments_are(layer.weight.detach(), 2 / 300)
        assert layer.weight.requires_grad
    moments_are(v.weight.detach(), 1 / 20)
    assert not v.weight.requires_grad
    assert all(m.bias is None for m in [*hidden, v])


@pytest.mark.parametrize("scale", ["1/sqrt(m)", "1/m"])
@pytest.mark.parametrize("signs", ["random", "balanced", "positive"])
def test_initial_distribution_of_two_layer(scale, signs):
    w, a = linears(built(TwoLayer(width=400, scale=scale, signs=signs), features=50, outputs=4))
    moments_are(w.weight.detach(), 1.0)
    factor = {"1/sqrt(m)": 400**-0.5, "1/m": 1 / 400}[scale]
    sign = (a.weight / factor).round(decimals=5)
    assert set(sign.unique().tolist()) == ({1.0} if signs == "positive" else {-1.0, 1.0})
    share = (sign > 0).float().mean(1)
    assert ((share - 0.5).abs() < {"random": 0.15, "balanced": 1e-6, "positive": 0.6}[signs]).all()
    if signs != "positive":
        assert not torch.equal(sign[0], sign[1])
    assert (w.weight.requires_grad, a.weight.requires_grad) == (True, False)


def test_forward_is_the_formula():
    x = np.random.Generator(np.random.PCG64(1)).standard_normal((5, 20)).astype(np.float32)
    relu = lambda z: np.maximum(z, 0)
    deep = built(DeepReLU(width=30, depth=2))
    w1, w2, v = (m.weight.detach().numpy() for m in linears(deep))
    expected = np.stack([v @ relu(w2 @ relu(w1 @ row)) for row in x])
    np.testing.assert_allclose(deep(torch.from_numpy(x)).detach(), expected, rtol=1e-5, atol=1e-5)
    two = built(TwoLayer(width=30), outputs=1)
    w, a = (m.weight.detach().numpy() for m in linears(two))
    expected = [sum(np.sign(a[0, j]) * max(0, w[j] @ row) for j in range(30)) / 30**0.5 for row in x]
    np.testing.assert_allclose(two(torch.from_numpy(x)).detach()[:, 0], expected, rtol=1e-5, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("model", [DeepReLU(width=32, depth=2), TwoLayer(width=64)])
def test_forms_agree_and_frozen_layers_do_not_change(model):
    fields = {"data": rs.data.UnitSphere(rs.data.Digits()), "model": model, "rounds": 2}
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.2, momentum=0.5), epochs=1, batch_size=8)
    runs = [
        digits(**fields, local=local, execution=rs.Execution(form=f, block=3)).run(None)
        for f in ("auto", "inplace", "stacked", "loop")
    ]
    assert torch.equal(runs[0].x_P, runs[1].x_P)  # "auto" takes the fast path despite the frozen layer
    for other in runs[2:]:
        torch.testing.assert_close(runs[0].x_P, other.x_P, rtol=1e-4, atol=1e-5)
    start, end = digits(**fields).initial_model(), runs[0].model()
    assert torch.equal(end[-1].weight, start[-1].weight)
    assert not torch.equal(end[1].weight, start[1].weight)


@pytest.mark.slow
@pytest.mark.parametrize(("model", "lr"), [(DeepReLU(width=512, depth=2), 0.02), (TwoLayer(width=1024), 1.0)])
def test_local_gd_on_a_wide_network_is_linear_in_rounds(model, lr):
    """With random labels on 40 points of the sphere, the loss shrinks by a nearly constant factor."""
    sim = digits(
        data=rs.data.UnitSphere(arrays(n=40, features=30)),
        partition=rs.partitions.LabelShards(clients=4),
        model=model,
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=5),
        cohort=None,
        rounds=60,
    )
    loss = sim.run(None).metrics["train_loss"].to_numpy()[1:]
    assert loss[-1] < 0.02 * loss[0]
    assert (np.diff(loss) < 0).all()
    first, last = (np.log(loss[a] / loss[a + 15]) for a in (15, 44))
    assert last > 0.25 * first > 0  # the rate only falls as the slowest directions remain


def test_needs_real_numbers():
    tokens = np.zeros((4, 5), np.int64)
    data = rs.data.Arrays(x_train=tokens, y_train=tokens, x_test=tokens, y_test=tokens).load()
    for model in (DeepReLU(), TwoLayer()):
        with pytest.raises(rs.ConfigError, match="int64"):
            model.build(data)


@pytest.mark.parametrize(
    "make",
    [
        lambda: DeepReLU(width=0),
        lambda: DeepReLU(depth=0),
        lambda: TwoLayer(scale="1"),
        lambda: TwoLayer(signs="half"),
    ],
)
def test_bad_fields(make):
    with pytest.raises(rs.ConfigError):
        make()
