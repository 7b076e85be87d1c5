"""Every entry of the table of stages against PyTorch in double precision, and what the table does not take."""

import copy
import random

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from raysim._clients.backends import Fused, Loop
from raysim._clients.backends.fused_programs import unsupported_reason
from raysim._clients.neural_network.functional_call import NetworkFacts, NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.tracing import supported_functions
from raysim._core.losses import CrossEntropy, SquaredError
from tests.clients.numba_kernels.against_torch import (
    assert_equals_torch,
    compiled,
    seeded,  # noqa: F401
)
from tests.support.plain import Calling

S = nn.Sequential


def calling(function):
    return Calling(lambda _, x: function(x))


VECTORS = {
    "relu": nn.ReLU(inplace=True),
    "tanh": nn.Tanh(),
    "sigmoid": nn.Sigmoid(),
    "leaky_relu": S(nn.LeakyReLU(-0.5), calling(lambda x: F.leaky_relu_(x - 1, 0.2))),
    "elu": nn.ELU(0.7),
    "selu": nn.SELU(),
    "hardtanh": nn.Hardtanh(-0.5, 0.8),
    "relu6": calling(lambda x: F.relu6(9 * x)),
    "gelu": S(nn.GELU(), nn.GELU("tanh")),
    "silu": nn.SiLU(),
    "hardswish": S(calling(lambda x: 4 * x), nn.Hardswish(inplace=True)),
    "hardsigmoid": calling(lambda x: F.hardsigmoid(4 * x)),
    "add": calling(lambda x: 1 + x + 0.5),
    "sub": calling(lambda x: x - 2),
    "mul": calling(lambda x: -3 * x),
    "div": calling(lambda x: x / 255),
    "softmax": nn.Softmax(1),
    "log_softmax": calling(lambda x: x.log_softmax(-1)),
    "layer_norm": S(nn.LayerNorm(18), nn.Tanh(), nn.LayerNorm(18, elementwise_affine=False)),
    "group_norm": nn.GroupNorm(3, 18, eps=0.1),
    "batch_norm": S(nn.BatchNorm1d(18, momentum=0.3), nn.Tanh(), nn.BatchNorm1d(18, affine=False)),
    "unflatten": S(nn.Unflatten(1, (2, 3, 3)), nn.Conv2d(2, 2, 3, padding=1), nn.Flatten()),
    "conv1d": S(calling(lambda x: x.unsqueeze(1)), nn.Conv1d(1, 3, 3, stride=3), nn.Flatten()),
    "squeeze": calling(lambda x: x.view(-1, 1, 18).squeeze(1).contiguous() * 2),
}
IMAGES = {
    "max_pool2d": nn.MaxPool2d(3, 2, padding=1, ceil_mode=True),
    "avg_pool2d": nn.AvgPool2d((3, 2), 2, 1, ceil_mode=True, count_include_pad=False),
    "adaptive_avg_pool2d": nn.AdaptiveAvgPool2d((3, None)),
    "adaptive_max_pool2d": nn.AdaptiveMaxPool2d(3),
    "mean": calling(lambda x: x.mean((-1, 2))),
    "max_pool1d": S(nn.Flatten(2), nn.MaxPool1d(3)),
    "avg_pool1d": S(nn.Flatten(2), nn.AvgPool1d(4, 3)),
    "adaptive_avg_pool1d": S(nn.Flatten(2), nn.AdaptiveAvgPool1d(5)),
    "adaptive_max_pool1d": S(nn.Flatten(2), nn.AdaptiveMaxPool1d(1)),
    "reshape": S(calling(lambda x: x.reshape(len(x), 3, 16, 7)), nn.ReLU(), nn.MaxPool2d(2)),
    "falling before the largest": S(calling(lambda x: -1 * x), nn.MaxPool2d(2), nn.GELU(), nn.MaxPool2d(2)),
    "whole images": nn.LayerNorm((6, 8, 7)),
    "groups": S(nn.GroupNorm(2, 6), nn.Tanh(), nn.GroupNorm(6, 6)),
    "batches": S(nn.BatchNorm2d(6), nn.ReLU(), nn.MaxPool2d(2)),
}


class Scaled(nn.Module):
    """Parameters and buffers as operands."""

    def __init__(self):
        super().__init__()
        self.gain = nn.Parameter(torch.ones(6))
        self.share = nn.Parameter(torch.tensor(0.5))
        self.position = nn.Parameter(torch.zeros(1, 6, 8, 7))
        self.register_buffer("spread", torch.linspace(1, 2, 6))

    def forward(self, x):
        x += self.position
        return self.share - self.gain[:, None, None] * x / self.spread.view(1, -1, 1, 1)


def held_norm():
    layer = nn.BatchNorm2d(6, momentum=0.5)
    layer(3 * torch.arange(24.0).view(1, 6, 2, 2).sin())
    return layer.eval()


IMAGES |= {
    "prelu": S(nn.PReLU(), calling(lambda x: x - 1), nn.PReLU(6)),
    "rsub": calling(lambda x: (1 - x.sigmoid()) * x - x.tanh() / (2 + x * x)),
    "neg": calling(lambda x: x.mean(1, keepdim=True) - (-x)),
    "sum": calling(lambda x: x.sum(2)),
    "cat": calling(lambda x: torch.cat([x, x.relu(), x], dim=1)),
    "concat": calling(lambda x: torch.concat((x.tanh(), x[..., :2]), -1)),
    "getitem": calling(lambda x: x[:, [0, 0, 3], ::2, None]),
    "chunk": calling(lambda x: torch.mul(*x.chunk(2, 1))),
    "split": calling(lambda x: torch.cat(x.split([2, 5], dim=-1)[::-1], 3)),
    "pad": S(
        nn.ZeroPad2d((1, -1, 0, 2)), nn.Sigmoid(), nn.Conv2d(6, 3, 3, padding=1, padding_mode="reflect")
    ),
    "interpolate": nn.Upsample(scale_factor=2),
    "transpose": S(calling(lambda x: x.transpose(1, 2)), nn.GroupNorm(2, 8)),
    "permute": calling(lambda x: x.permute(0, 3, 1, 2).reshape(x.shape) + x),
    "expand": calling(lambda x: x[:, :1].expand(-1, 3, -1, -1)),
    "expand_as": calling(lambda x: x * x.mean((2, 3), keepdim=True).expand_as(x)),
    "clone": calling(lambda x: x.clone().relu_() + x),
    "in place": calling(lambda x: x.relu_() + x),
    "operands": Scaled(),
    "held in evaluation mode": held_norm(),
    "frozen and used twice": Calling(lambda l, x: l[0](l[0](x)), nn.Conv2d(6, 6, 1).requires_grad_(False)),
}
DROPPING = {
    "dropout": S(nn.Dropout(0.3), calling(lambda x: F.dropout(x, 0.6)), nn.Dropout(0.0), nn.Dropout(0.1)),
    "dropout2d": S(nn.Dropout2d(0.4), nn.ReLU(), nn.MaxPool2d(2), calling(lambda x: F.dropout(x, 0.2))),
    "dropout1d": S(nn.Flatten(2), nn.Dropout1d(0.4), calling(lambda x: F.dropout1d(x, training=False))),
    "one layer twice": Calling(lambda l, x: l[0](l[0](x).tanh()), nn.Dropout(0.5)),
    "in branches": Calling(lambda l, x: x + l[0](x.transpose(2, 3)).transpose(2, 3), nn.Dropout(0.5)),
    "everything": S(nn.Dropout(1.0), calling(lambda x: x.float() + 1)),
}


def on_images(layer):
    front = S(nn.Conv2d(2, 6, 3, padding=1), copy.deepcopy(layer), nn.Flatten())
    return S(front, nn.Linear(copy.deepcopy(front)(torch.zeros(2, 2, 8, 7)).shape[1], 4))


def test_every_entry_is_tested():
    elsewhere = {"linear", "conv2d", "flatten", "view", "unsqueeze", "contiguous", "float", "embedding"}
    assert set(supported_functions.STAGES) <= {*VECTORS, *IMAGES, *DROPPING, *elsewhere, "detach"}


@pytest.mark.slow
@pytest.mark.parametrize("name", VECTORS)
@pytest.mark.parametrize("scale", [1.0, 30.0])
def test_layers_on_vectors(name, scale):
    net = S(nn.Linear(7, 18), copy.deepcopy(VECTORS[name]), nn.Linear(18, 4), calling(lambda x: x * 1))
    assert_equals_torch(net, (7,), scale=scale)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["layer_norm", "batch_norm", "softmax", "gelu"])
def test_layers_before_the_first_linear_one_and_after_the_last(name):
    first, last = copy.deepcopy(VECTORS[name]), copy.deepcopy(VECTORS[name])
    assert_equals_torch(S(first, nn.Linear(18, 18), last), (18,))


@pytest.mark.slow
@pytest.mark.parametrize("name", IMAGES)
def test_layers_on_images(name):
    assert_equals_torch(on_images(IMAGES[name]), (2, 8, 7))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
def test_convolutions_in_groups(seed):
    pick = random.Random(seed).choice
    groups, axes = pick([2, 3, 8, 11, 17]), pick([1, 2, 2])
    channels, outputs = (groups * n for n in pick([(1, 1), (1, 1), (1, 1), (1, 2), (2, 1), (4, 3)]))
    convolution = [nn.Conv1d, nn.Conv2d][axes - 1]
    kernel, stride, dilation = pick([1, 2, 3, 3, 5]), pick([1, 1, 2]), pick([1, 1, 2])
    grouped = convolution(
        channels, outputs, kernel, stride, pick([0, 1, 2]), dilation, groups, pick([True, False])
    )
    pick([grouped.weight, nn.Identity(), nn.Identity(), nn.Identity()]).requires_grad_(False)
    before = pick([convolution(channels, channels, 1), convolution(channels, channels, 1), nn.Identity()])
    after = pick([nn.Hardswish(), [nn.MaxPool1d, nn.MaxPool2d][axes - 1](1 + (kernel < 5))])
    shape = (channels, 12, 9)[: 1 + axes]
    front = S(before, grouped, after, nn.Flatten())
    assert_equals_torch(S(front, nn.Linear(front(torch.zeros(1, *shape)).shape[1], 4)), shape)


@pytest.mark.slow
@pytest.mark.parametrize("name", DROPPING)
def test_dropout_has_the_masks_of_the_loop(name):
    draws = {"dropout": (0,), "dropout2d": (0, 0), "dropout1d": (0,)}.get(name, ())
    facts = NetworkFacts(dropouts=((0, 0),) if name == "one layer twice" else (), draws=draws)
    x_CB, y_CB = torch.randn(3, 5, 2, 8, 7), torch.randn(3, 5, 4)
    got, network, batch = compiled(on_images(DROPPING[name]), x_CB, y_CB, facts=facts)
    torch.testing.assert_close(got, Loop(network).gradient(network.initial().repeat(3, 1), batch))


@pytest.mark.slow
@pytest.mark.parametrize("name", [n for n in VECTORS if not list(VECTORS[n].parameters()) and "max" not in n])
def test_activations_are_exact_to_a_few_last_bits(name):
    """A bias of zero inputs is the argument, and its gradient is (value - target) slope."""
    far = torch.logspace(-8, 3, 396)
    at_CO = torch.cat([far, -far, torch.linspace(-6.01, 6.02, 1008)]).view(-1, 18)
    net = S(nn.Linear(1, 18), VECTORS[name], calling(lambda x: x * 1))
    exact_CO = at_CO.double().requires_grad_()
    value_CO = VECTORS[name](exact_CO * 1)
    (slope_CO,) = torch.autograd.grad(value_CO.sum(), exact_CO)
    rows, x_CB = torch.cat([torch.zeros_like(at_CO), at_CO], 1), torch.zeros(len(at_CO), 2, 1)
    for y in (0.0, 1.0):
        (_, grad_CP), *_ = compiled(net, x_CB, torch.full((len(at_CO), 2, 18), y), rows)
        torch.testing.assert_close(grad_CP[:, 18:].double(), (value_CO - y) * slope_CO, rtol=2e-6, atol=2e-6)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_convolutions_of_any_shape(seed):
    """Channels around the widths of vectors; strides, dilation, padding, and pooling with all its options."""
    pick, layers = random.Random(seed).choice, []
    shape = (pick([1, 2, 3, 9]), pick([9, 14, 19]), pick([8, 13, 22]))
    out = torch.zeros(2, *shape)
    for _ in range(pick([1, 2, 3])):
        O, two = pick([1, 3, 6, 8, 10, 16, 17, 25, 40]), lambda *options: (pick(options), pick(options))
        options = pick([{"stride": two(1, 1, 2, 3), "padding": two(0, 1, 2)}, {"padding": "same"}, {}])
        kernel = two(1, 3, 5) if options.get("padding") == "same" else two(1, 2, 3, 5)
        more = [
            nn.Conv2d(out.shape[1], O, kernel, dilation=two(1, 1, 2), bias=pick([True, False]), **options),
            pick([nn.Identity(), nn.Identity(), nn.GroupNorm(1, O), nn.BatchNorm2d(O)]),
            pick([nn.Identity(), nn.Tanh(), nn.SiLU(), nn.LeakyReLU()]),
            pick([nn.MaxPool2d, nn.MaxPool2d, nn.AvgPool2d, nn.Identity])(
                two(2, 3), two(1, 2), two(0, 0, 1), ceil_mode=pick([False, True])
            ),
        ]
        try:
            out = copy.deepcopy(S(*more))(out)
        except RuntimeError:  # the image has become too small
            break
        layers += more
    last = [nn.Flatten(), nn.Linear(out[0].numel(), 3), calling(lambda x: x * 1)]
    assert_equals_torch(S(*layers, *last) if seed % 4 or not layers else S(*layers), shape, pick([3, 4, 7]))


@pytest.mark.slow
@pytest.mark.parametrize("scale", [1.0, 1e4])
def test_cross_entropy_of_scores_of_any_size(scale):
    net, x, y = S(nn.Linear(7, 9), calling(lambda x: scale * x)), torch.randn(6, 7), torch.arange(6)
    network = NetworkFunction(net, CrossEntropy(), inputs=x[:2])
    got = Fused(network)._compiled_gradient(
        network.initial()[None], Batch(x[None], y[None]), torch.empty_like
    )
    loss = F.cross_entropy(net(x), y)
    gradient = torch.cat([g.flatten() for g in torch.autograd.grad(loss, list(net.parameters()))])
    torch.testing.assert_close(got, (loss.detach()[None], gradient[None]), rtol=1e-5, atol=1e-6 * scale)


@pytest.mark.slow
def test_a_client_that_has_diverged_leaves_nothing_for_the_next():
    layers = S(
        nn.GroupNorm(2, 6), nn.Conv2d(6, 10, 3), nn.AvgPool2d(2, 1), nn.Conv2d(10, 3, 2), nn.MaxPool2d(2)
    )
    net, x_CB, y_CB = (
        on_images(S(layers, nn.BatchNorm2d(3))),
        torch.randn(2, 5, 2, 8, 7),
        torch.randn(2, 5, 4),
    )
    (_, clean_CP), network, _ = compiled(net, x_CB, y_CB)
    (loss_C, grad_CP), *_ = compiled(
        net, x_CB, y_CB, torch.stack([torch.nan * clean_CP[0], network.initial()])
    )
    assert loss_C[0].isnan()
    assert torch.equal(grad_CP[1], clean_CP[1])


class Guided(torch.autograd.Function):
    """ReLU with a gradient of its own."""

    @staticmethod
    def forward(ctx, x):
        return F.relu(x)

    @staticmethod
    def backward(ctx, grad):
        return grad.clamp(min=0)


def watched(x):
    x.register_hook(lambda grad: 2 * grad)
    return x


def hooked():
    layer = nn.Tanh()
    layer.register_full_backward_hook(lambda *_: None)
    return layer


REFUSED = {
    "with weights that were used before": Calling(lambda l, x: l[0](l[0](x)), nn.Conv2d(6, 6, 1)),
    "does not use its parameter '0.1.": Calling(lambda l, x: x, nn.Conv2d(6, 6, 1)),
    "layer '0.1' (Softplus) calls softplus": nn.Softplus(),
    "calls pad with another value": nn.ConstantPad2d(1, 0.5),
    "calls interpolate in the mode": nn.Upsample(scale_factor=2, mode="bilinear"),
    "changed through a view": calling(lambda x: x.flatten(1).relu_().view(x.shape) + x),
    "with weights that are computed": calling(lambda x: x * x.data[0]),
    "calls getitem across examples": calling(lambda x: x[:64]),
    "calls split across examples": calling(lambda x: x.split(64)[0]),
    "calls transpose across examples": calling(lambda x: x[:, :2].transpose(0, 1)),
    "calls mul across examples": calling(lambda x: x[:, :2, :2, 0] * x[:, :2, 0, 0]),
    "both broadcast": calling(lambda x: x[:, :1] + x[:, :, :1]),
    "on a dividend": calling(lambda x: x[:, :1] / x),
    "computes without gradients": Calling(lambda l, x: x + torch.no_grad()(l[0])(x), nn.BatchNorm2d(6)),
    "does not use the result of one": Calling(lambda l, x: [l[0](x), x][1], nn.Dropout()),
    "calls add with unusual arguments": calling(lambda x: x.add(1, alpha=2)),
    "calls softmax over other numbers": nn.Softmax(1),
    "calls layer_norm over a part of an example": nn.LayerNorm(7),
    "calls linear on examples that are not vectors": nn.Linear(7, 7),
    "calls mean across examples": calling(lambda x: x.mean() * x),
    "calls view across examples": calling(lambda x: x.view(-1, 7).view(x.shape)),
    "calls dropout1d without an axis of channels": calling(lambda x: F.dropout1d(x.flatten(1), 0.5)),
    "computes something else for a single example": calling(lambda x: x.tanh() if len(x) > 1 else x),
    "the network computes something else": calling(lambda x: x / len(x)),
    "calls detach": calling(lambda x: x.detach()),
    "has a gradient of its own": calling(Guided.apply),
    "calls register_hook": calling(watched),
    "layer '0.1' has a hook on its gradient": hooked(),
    "calls sum": calling(lambda x: x if x.sum() < 1e9 else -x),
    "(InstanceNorm2d) is not batch normalisation": nn.InstanceNorm2d(6, track_running_stats=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("words", REFUSED)
def test_other_layers_are_named(words):
    network = NetworkFunction(on_images(REFUSED[words]), SquaredError(), inputs=torch.randn(2, 2, 8, 7))
    assert words in unsupported_reason(network)
