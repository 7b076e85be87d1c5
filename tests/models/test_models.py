"""Networks: common laws, numbers of parameters counted by hand, and errors."""

import numpy as np
import pytest
import torch
from torch import nn

from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.linear_chain_training import find_linear_chain
from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import ConfigError
from raysim.models import CNN, MLP, CharGRU, CharLSTM, Custom, DenseNet, DenseNet121, FedCNN, Linear, ResNet
from tests.support.experiments import digits

N = 5


@pytest.fixture(autouse=True)
def initialisation():
    """Seed the initial weights."""
    with torch_generator.seeded(streams.key("tests")):
        yield


def images(*shape, outputs=10):
    x = torch.randn(N, *shape, generator=torch.Generator().manual_seed(0)).numpy()
    return Dataset(x, np.arange(N) % outputs, x, np.arange(N) % outputs, CrossEntropy(), outputs)


def text(length=6, vocabulary=11):
    x = (np.arange(N * length).reshape(N, length) * 7 + 3) % vocabulary
    return Dataset(x, np.roll(x, -1, 1), x, x, CrossEntropy(), vocabulary)


SMALL = [
    (Linear(), images(3, 4)),
    (Linear(bias=False), images(12)),
    (MLP(), images(12)),
    (MLP(hidden=(9, 8), activation="tanh"), images(1, 3, 4)),
    (MLP(hidden=(9,), activation="gelu"), images(12)),
    (CNN(channels=(3, 4), hidden=8), images(1, 8, 8)),
    (CNN(channels=(2, 3), hidden=8), images(3, 16, 17)),
    (CNN(channels=(2, 8), hidden=8, norm="group"), images(1, 8, 8)),
    (CNN(channels=(2, 3), hidden=8, norm="batch"), images(1, 8, 8)),
    (FedCNN(), images(1, 6, 7)),
    (CharLSTM(embedding=3, hidden=5), text()),
    (CharGRU(embedding=3, hidden=5), text()),
    (Custom(lambda: nn.Sequential(nn.Flatten(), nn.Linear(12, 10))), images(3, 4)),
]
LARGE = [
    (ResNet(), images(3, 4, 4)),
    (ResNet(depth=34, groups=2), images(1, 2, 2)),
    (ResNet(stride=2), images(3, 4, 4)),
    (ResNet(depth=20, groups=8), images(3, 4, 4)),
    (DenseNet121(), images(3, 8, 8, outputs=100)),
    (DenseNet(), images(3, 4, 4)),
]


def tensors(data):
    return torch.from_numpy(data.x_train), torch.from_numpy(data.y_train)


def parameters(net):
    return sum(p.numel() for p in net.parameters())


@pytest.mark.slow
@pytest.mark.parametrize(("model", "data"), SMALL + LARGE)
def test_shapes_and_gradients(model, data):
    """Outputs of an example do not depend on the others, which padding relies on."""
    net = model.build(data).eval()
    x, y = tensors(data)
    x, y = (x, y) if (model, data) in SMALL else (x[:2], y[:2])
    out = net(x)
    batch_norms = [layer for layer in net.modules() if isinstance(layer, nn.modules.batchnorm._BatchNorm)]
    assert bool(batch_norms) == (getattr(model, "norm", "") == "batch")
    assert out.shape == (*y.shape, data.outputs)
    data.loss.per_example(out, y).mean().backward()
    for name, p in net.named_parameters():
        assert p.grad is not None, name
        assert p.grad.isfinite().all(), name
    with torch.no_grad():
        torch.testing.assert_close(net(x[:1]), out[:1].detach(), rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(
    ("model", "data"), [case for case in [*SMALL, LARGE[3]] if not isinstance(case[0], CharLSTM)]
)
def test_gradients_under_vmap(model, data):
    """Torch has no batching rule for an LSTM on a CPU."""
    net = model.build(data).eval()
    x, y = tensors(data)
    x, y = x[:2], y[:2]
    loss = lambda params: data.loss.per_example(torch.func.functional_call(net, params, (x,)), y).mean()
    rows = {n: torch.stack([p.detach(), 0.9 * p.detach()]) for n, p in net.named_parameters()}
    stacked = torch.func.vmap(torch.func.grad(loss))(rows)
    for c in range(2):
        alone = {n: p[c].clone().requires_grad_() for n, p in rows.items()}
        grads = torch.autograd.grad(loss(alone), list(alone.values()))
        for name, grad in zip(alone, grads, strict=True):
            torch.testing.assert_close(stacked[name][c], grad, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize(
    ("model", "data", "count"),
    [
        (Linear(), images(1, 28, 28), 7_850),
        (Linear(bias=False), images(20), 200),
        (MLP(), images(1, 28, 28), 784 * 64 + 64 + 64 * 10 + 10),
        (MLP(hidden=(200, 200)), images(784), 199_210),
        (MLP(hidden=()), images(20), 210),
        (CNN(), images(1, 28, 28), 16 * 26 + 32 * (16 * 25 + 1) + 64 * 513 + 650),
        (CNN(), images(3, 32, 32), 16 * 76 + 32 * (16 * 25 + 1) + 64 * 801 + 650),
        (CNN(), images(1, 8, 8), 16 * 26 + 32 * (16 * 25 + 1) + 64 * 129 + 650),
        (CNN(channels=(6, 16), hidden=120), images(1, 28, 28), 6 * 26 + 16 * 151 + 120 * 257 + 1_210),
        (FedCNN(), images(3, 32, 32), 1_626_442),
        (FedCNN(), images(1, 28, 28, outputs=62), 320 + 18_496 + 128 * (64 * 144 + 1) + 62 * 129),
        (CharLSTM(), text(vocabulary=80), 80 * 8 + 4 * 256 * (8 + 256 + 2) + 4 * 256 * (512 + 2) + 80 * 257),
        (CharGRU(), text(vocabulary=80), 80 * 8 + 3 * 128 * (8 + 128 + 2) + 80 * 129),
    ],
)
def test_parameters(model, data, count):
    assert parameters(model.build(data)) == count


def residual_count(blocks, channels, classes):
    """Convolutions without bias, two parameters per normalised channel, shortcuts between widths."""
    count, width = channels * 64 * 9 + 2 * 64, 64
    for stage, number in enumerate(blocks):
        out = 64 * 2**stage
        for _ in range(number):
            count += 9 * width * out + 9 * out * out + 4 * out
            count += width * out + 2 * out if width != out else 0
            width = out
    return count + (width + 1) * classes


def dense_count(channels, classes, growth=32):
    """Each dense layer: norm, 1 x 1 to 4 growth, norm, 3 x 3 to growth; transitions halve the channels."""
    count, width = channels * 64 * 9 + 2 * 64, 64
    for block, layers in enumerate((6, 12, 24, 16)):
        for _ in range(layers):
            count += 2 * width + width * 4 * growth + 2 * 4 * growth + 4 * growth * growth * 9
            width += growth
        if block < 3:
            count += 2 * width + width * (width // 2)
            width //= 2
    return count + 2 * width + (width + 1) * classes


@pytest.mark.slow
def test_parameters_of_deep_networks():
    assert residual_count((2, 2, 2, 2), 3, 10) == 11_173_962
    assert parameters(ResNet().build(images(3, 4, 4))) == 11_173_962
    deep = ResNet(depth=34).build(images(1, 4, 4, outputs=62))
    narrow = ResNet(depth=32, norm="batch").build(images(3, 4, 4))
    shortcuts = 16 * 32 + 32 * 64 + 2 * (32 + 64)
    assert parameters(narrow) == 464_154 + shortcuts
    assert parameters(deep) == residual_count((3, 4, 6, 3), 1, 62)
    assert parameters(DenseNet121().build(images(3, 8, 8))) == dense_count(3, 10)
    same = DenseNet(growth=32, blocks=(6, 12, 24, 16), groups=32)
    assert parameters(same.build(images(3, 8, 8))) == dense_count(3, 10)


@pytest.mark.parametrize(("model", "stages"), [(ResNet(), [4, 4, 2, 1, 1]), (DenseNet121(), [8, 4, 2, 1])])
def test_stages_of_small_images(model, stages):
    """The first layer keeps the height, later stages halve it."""
    heights = []
    net = model.build(images(3, stages[0], stages[0])).eval()
    parts = net if isinstance(model, ResNet) else net[0]
    names = ["conv1", "layer1", "layer2", "layer3", "layer4"] if isinstance(model, ResNet) else None
    names = names or ["conv0", "transition1", "transition2", "transition3"]
    for name in names:
        parts.get_submodule(name).register_forward_hook(lambda m, i, out: heights.append(out.shape[-1]))
    with torch.no_grad():
        net(torch.zeros(1, 3, stages[0], stages[0]))
    assert heights == stages


def test_groups_of_all_normalisation_layers():
    for model in (ResNet(groups=4), DenseNet121(groups=4)):
        norms = [m for m in model.build(images(3, 8, 8)).modules() if isinstance(m, nn.GroupNorm)]
        assert len(norms) == (20 if isinstance(model, ResNet) else 121)
        assert {m.num_groups for m in norms} == {4}


@pytest.mark.parametrize(("model", "number"), [(ResNet(norm="batch"), 20), (DenseNet121(norm="batch"), 121)])
def test_batch_normalisation(model, number):
    layers = list(model.build(images(3, 8, 8)).modules())
    assert sum(isinstance(layer, nn.BatchNorm2d) for layer in layers) == number
    assert not any(isinstance(layer, nn.GroupNorm) for layer in layers)


def test_fedcnn_initialisation():
    net = FedCNN().build(images(3, 32, 32))
    for layer in net:
        if isinstance(layer, (nn.Conv2d, nn.Linear)):
            area = layer.weight[0, 0].numel() if isinstance(layer, nn.Conv2d) else 1
            bound = (6 / ((layer.weight.shape[0] + layer.weight.shape[1]) * area)) ** 0.5
            assert 0.9 * bound < layer.weight.abs().max() <= bound
            assert not layer.bias.any()


def test_linear_networks_take_the_fast_path():
    for model in (Linear(), Linear(bias=False), MLP(hidden=(5, 4)), MLP(activation="tanh")):
        data = images(3, 4)
        assert find_linear_chain(model.build(data), data.loss) is not None


def test_custom_builds_a_new_network_each_time():
    model = Custom(lambda: nn.Linear(3, 2))
    assert model.build(images(3)) is not model.build(images(3))


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: CNN().build(images(784)), r"CNN .*\(784,\)"),
        (lambda: CNN().build(images(1, 3, 9)), "CNN .*4 x 4 .*3 x 9"),
        (lambda: FedCNN().build(images(1, 5, 9)), "FedCNN .*6 x 6 .*5 x 9"),
        (lambda: ResNet().build(images(32, 32)), "ResNet"),
        (lambda: DenseNet121().build(images(3, 4, 4)), "DenseNet121 .*8 x 8"),
        (lambda: MLP().build(text()), "MLP .*int64"),
        (lambda: CharLSTM().build(images(6)), "CharLSTM .*float32"),
        (lambda: Custom(lambda: None).build(images(3)), r"Custom\.factory .*None"),
        (lambda: Custom("mlp"), r"Custom\.factory"),
        (lambda: ResNet(depth=50), r"ResNet\.depth"),
        (lambda: DenseNet121(norm="layer"), r"DenseNet121\.norm"),
        (lambda: DenseNet(groups=32), r"DenseNet\.groups"),
        (lambda: DenseNet(blocks=()), r"DenseNet\.blocks"),
        (lambda: ResNet(groups=24), r"ResNet\.groups .*groups=8"),
        (lambda: MLP(hidden=(0,)), r"MLP\.hidden"),
        (lambda: MLP(activation="swish"), r"MLP\.activation"),
        (lambda: CNN(channels=(16,)), r"CNN\.channels"),
    ],
)
def test_invalid_fields_and_data(build, message):
    with pytest.raises(ConfigError, match=message):
        build()


def test_every_run_starts_from_the_weights_of_a_given_network():
    net = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    before = {name: t.clone() for name, t in net.state_dict().items()}
    for seed in (0, 1):
        sim = digits(model=net, seed=seed, rounds=1)
        assert all(map(torch.equal, sim.initial_model().state_dict().values(), before.values()))
        sim.run(None)
    assert all(map(torch.equal, net.state_dict().values(), before.values()))
