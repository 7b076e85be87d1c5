"""Unusual structures and types in users' networks train as in plain torch, or are refused with advice."""

import warnings

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations, parametrize, prune

import raysim as rs
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core.losses import CrossEntropy
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import arrays, digits, same
from tests.support.plain import Calling, X, assert_as_in_torch, assert_refused, by_hand, made, sim

IMAGES = torch.randn(60, 1, 8, 8, generator=torch.Generator().manual_seed(2))


def two_layers():
    return nn.Sequential(nn.Linear(6, 6), nn.ReLU(), nn.Linear(6, 3))


def three_layers():
    return nn.Sequential(nn.Linear(6, 6), nn.Tanh(), nn.Linear(6, 6), nn.Tanh(), nn.Linear(6, 3))


def changed(change, build=two_layers):
    """Return a factory of networks with this change."""

    def factory():
        net = build()
        change(net)
        return net

    return factory


def twice():
    layer = nn.Linear(6, 6)
    return nn.Sequential(layer, nn.ReLU(), layer, nn.ReLU(), nn.Linear(6, 3))


class Symmetric(nn.Module):
    def forward(self, w):
        return w.triu() + w.triu(1).T


class Doubled(nn.Linear):
    def forward(self, x):
        return 2 * super().forward(x)


class Residual(nn.Sequential):
    def forward(self, x):
        return super().forward(x) + x[:, :3]


def put_bias_first(net):
    weight = net[0].weight
    del net[0].weight
    net[0].weight = weight


tied = changed(lambda net: setattr(net[2], "weight", net[0].weight), three_layers)
LIKE_CHAINS = {
    "one layer twice": twice,
    "tied weights": tied,
    "tied biases": changed(lambda net: setattr(net[2], "bias", net[0].bias), three_layers),
    "weight norm": changed(lambda net: parametrizations.weight_norm(net[0])),
    "symmetric": changed(lambda net: parametrize.register_parametrization(net[0], "weight", Symmetric())),
    "hook": changed(lambda net: net[0].register_forward_hook(lambda layer, inputs, out: 3 * out)),
    "hook before": changed(lambda net: net[1].register_forward_pre_hook(lambda layer, x: (x[0] - 0.5,))),
    "own linear": lambda: nn.Sequential(Doubled(6, 6), nn.ReLU(), nn.Linear(6, 3)),
    "own sequential": lambda: Residual(nn.Linear(6, 6), nn.ReLU(), nn.Linear(6, 3)),
    "bias first": changed(put_bias_first),
    "half frozen": changed(lambda net: net[0].weight.requires_grad_(False)),
    "tied and frozen": changed(lambda net: net[0].weight.requires_grad_(False), tied),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["auto", "loop"])
@pytest.mark.parametrize("name", LIKE_CHAINS)
@pytest.mark.filterwarnings("ignore:This network cannot be vectorised over clients")
def test_networks_similar_to_chains_train_as_in_torch(name, form):
    assert_as_in_torch(LIKE_CHAINS[name], form=form)


def test_a_subclass_that_changes_nothing_is_still_a_chain():
    class Named(nn.Sequential):
        pass

    class Mine(nn.Linear):
        pass

    assert NetworkFunction(Named(Mine(6, 5), nn.ReLU(), nn.Linear(5, 3)), CrossEntropy()).chain is not None


def test_a_linear_layer_on_inputs_with_several_axes_is_not_a_chain():
    inputs = X[:2].view(2, 1, 6)
    chain = lambda *before: (
        NetworkFunction(nn.Sequential(*before, nn.Linear(6, 3)), CrossEntropy(), inputs=inputs).chain
    )
    assert chain() is None
    assert chain(nn.Flatten()) is not None
    assert chain(nn.Flatten(2)) is None


# ---- the layout of memory ------------------------------------------------------------------------------------


def _pooled(layers, x):
    return F.max_pool2d(F.relu(layers[0](x)), 2)


VIEWS = {
    "view": lambda layers, x: layers[1](_pooled(layers, x).view(len(x), -1)),
    "view in training": lambda layers, x: layers[1](
        _pooled(layers, x).view(len(x), -1) if layers.training else _pooled(layers, x).flatten(1)
    ),
    "strides": lambda layers, x: layers[1](
        (h := _pooled(layers, x)).as_strided((len(x), 72), (72, 1), h.storage_offset())
    ),
    "permuted": lambda layers, x: layers[1](
        _pooled(layers, x).permute(1, 0, 2, 3)[:].transpose(0, 1).view(len(x), -1)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
@pytest.mark.parametrize("forward", VIEWS, ids=str)
@pytest.mark.filterwarnings("ignore:This network cannot be vectorised over clients")
def test_a_view_of_a_convolution_trains_as_in_torch(forward, form):
    build = lambda: Calling(VIEWS[forward], nn.Conv2d(1, 8, 3), nn.Linear(72, 3))
    assert_as_in_torch(build, IMAGES, form=form)


def test_convolutions_return_channels_last():
    net = Calling(
        lambda layers, x: layers[1](_pooled(layers, x).flatten(1)), nn.Conv2d(1, 8, 3), nn.Linear(72, 3)
    )
    task = NetworkFunction(net, CrossEntropy(), inputs=IMAGES[:2])
    task.on_cpu.active = True
    out = task.module.layers[0](IMAGES[:2])
    assert out.is_contiguous(memory_format=torch.channels_last)
    assert not out.is_contiguous()


# ---- what is refused -----------------------------------------------------------------------------------------


def linear():
    return nn.Sequential(nn.Linear(6, 4), nn.ReLU(), nn.Linear(4, 3))


def called():
    return Calling(lambda layers, x: layers[0](x), nn.Linear(6, 3))


one_double = changed(lambda net: setattr(net[2], "bias", nn.Parameter(net[2].bias.detach().double())), linear)
transposed = changed(lambda net: setattr(net[2], "weight", nn.Parameter(net[0].weight.data.T)), three_layers)
pruned = changed(lambda net: prune.l1_unstructured(net[0], "weight", amount=0.3), linear)
complex_weight = changed(
    lambda net: setattr(net, "w", nn.Parameter(torch.zeros(3, dtype=torch.complex64))), called
)
keeping = changed(lambda net: setattr(net, "last", net.layers[0](X[:2])), called)
COMPILED = [
    (lambda: torch.jit.script(linear()), "compiled by torch.jit"),
    (lambda: torch.jit.trace(linear(), X[:2]), "compiled by torch.jit"),
    (
        lambda: nn.Sequential(nn.Linear(6, 4), torch.jit.script(nn.ReLU()), nn.Linear(4, 3)),
        r"layer '1' \(RecursiveScriptModule\), compiled by torch.jit",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "says"),
    [
        (one_double, r"'2.bias' is float64.*\.float\(\)"),
        (complex_weight, "parameter 'w' is complex64.*torch.complex"),
        *(COMPILED if hasattr(torch.jit, "script") else ()),  # the newest torch has none
        (lambda: nn.Sequential(nn.Linear(6, 3, device="meta")), "'0.weight' is on the meta device"),
        (transposed, "'0.weight' and '2.weight'.*same memory"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*torch.jit:DeprecationWarning", "ignore:Lazy modules")
def test_unsupported_networks_are_refused(build, says):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        assert_refused(says, build)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "says"),
    [
        (lambda: nn.DataParallel(linear()), r"a DataParallel.*model\.module"),
        (lambda: nn.Sequential(nn.Linear(6, 3), nn.DataParallel(nn.Identity())), r"layer '1'.*1\.module"),
        (pruned, r"layer '0' \(Linear\) is pruned"),
        (keeping, r"'last'.*\.detach\(\)"),
    ],
)
def test_networks_that_train_in_plain_copies(build, says):
    with pytest.warns(UserWarning, match=says):
        assert_as_in_torch(build)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dtype", "rtol"), [(torch.float64, 1e-5), (torch.bfloat16, 2e-2), (torch.half, 2e-3)]
)
def test_other_precisions_train_in_plain_copies(dtype, rtol):
    """The tolerances are a few times the rounding of each type."""
    with pytest.warns(UserWarning, match=rf"'0.weight' is {str(dtype).removeprefix('torch.')}.*\.float\(\)"):
        result = sim(lambda: linear().to(dtype)).run(None)
    assert result.metrics["loss"].tolist() == pytest.approx(by_hand(linear), rel=rtol)


def test_lazy_layers_get_their_shapes_from_the_data():
    assert sim(lambda: nn.Sequential(nn.LazyLinear(3))).run(None).weights()["0.weight"].shape == (3, 6)


@pytest.mark.slow
def test_sparse_gradients_take_plain_copies_unless_frozen():
    tokens = torch.arange(60 * 4).view(60, 4) % 7
    build = lambda **k: nn.Sequential(nn.Embedding(7, 2, **k), nn.Flatten(), nn.Linear(8, 3))
    sparse = lambda: build(sparse=True)
    with pytest.warns(UserWarning, match=r"layer '0' \(Embedding\) with sparse=True"):
        assert_as_in_torch(sparse, tokens)
    assert_as_in_torch(build, tokens)
    assert_as_in_torch(changed(lambda net: net[0].weight.requires_grad_(False), sparse), tokens)


@pytest.mark.slow
def test_advice_for_refused_networks_works():
    lazy = lambda: nn.Sequential(nn.LazyLinear(4), nn.ReLU(), nn.LazyLinear(3))
    for build in (
        lambda: linear().double().float(),
        changed(lambda net: net(X[:1]), lazy),
        changed(lambda net: setattr(net[2], "weight", net[0].weight), transposed),
        changed(lambda net: prune.remove(net[0], "weight"), pruned),
        lambda: nn.DataParallel(linear()).module,
    ):
        assert_as_in_torch(build)


@pytest.mark.slow
@pytest.mark.parametrize(
    "model", [rs.models.MLP(hidden=(8,)), rs.models.Custom(made(lambda: nn.Linear(5, 3)))]
)
def test_the_callers_default_precision_changes_nothing(model):
    run = lambda: digits(data=arrays(), partition=rs.partitions.IID(4), model=model, cohort=None).run(None)
    expected = run()
    torch.set_default_dtype(torch.float64)
    try:
        result = run()
        assert torch.get_default_dtype() == torch.float64
    finally:
        torch.set_default_dtype(torch.float32)
    assert same(result, expected)
    assert all(p.dtype == torch.float32 for p in result.model().parameters())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "mode"), in_turn(["auto", "loop", "stacked"], [torch.no_grad, torch.inference_mode])
)
def test_the_callers_gradient_mode_changes_nothing(mode, form):
    expected = sim(linear, form=form).run(None)
    with mode():
        result = sim(linear, form=form).run(None)
        assert not torch.is_grad_enabled()
    assert same(result, expected)


def test_float64_buffers_work_where_torch_works_with_them():
    def buffered(name, value, forward):
        net = Calling(forward, nn.Linear(6, 3))
        net.layers.register_buffer(name, value.double())
        return net

    assert_as_in_torch(
        lambda: buffered("scale", torch.tensor(0.5), lambda layers, x: layers[0](x) * layers.scale.float())
    )
    mixed = lambda: buffered("mean", torch.zeros(6), lambda layers, x: layers[0](x - layers.mean))
    assert_refused(r"layer 'layers.0' \(Linear\).*'layers.mean' is float64.*\.float\(\)", mixed)
    assert_as_in_torch(lambda: mixed().float())
