"""Small convolutional networks in the form ``fused``, against the form ``loop``."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._coordinator.run_driver import start_standalone_coordinator
from tests.support import invariants
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same
from tests.support.plain import Calling

pytestmark = pytest.mark.slow

SGD = rs.optimizers.SGD


def images(shape, *layers, classes=3, **changes):
    """An experiment on random images, whose last layer is added."""
    rng = np.random.default_rng(0)
    x, y = rng.standard_normal((60, *shape)).astype(np.float32), rng.integers(0, classes, 60)

    def build():
        features = nn.Sequential(*(layer() for layer in layers), nn.Flatten())
        return nn.Sequential(*features, nn.Linear(features(torch.zeros(1, *shape)).shape[1], classes))

    fields = {
        "data": rs.data.Arrays(x, y, x[:9], y[:9]),
        "model": rs.models.Custom(build),
        "partition": rs.partitions.Explicit([np.arange(60)[a:b] for a, b in ((0, 1), (1, 20), (20, 60))]),
        "local": rs.Local(SGD(lr=0.05, momentum=0.5), epochs=2, batch_size=7),
        "cohort": None,
        "rounds": 2,
    }
    return digits(**fields | changes)


def conv(*arguments, **options):
    return lambda: nn.Conv2d(*arguments, **options)


pool, mean = (
    (lambda kind: lambda *arguments: lambda: kind(*arguments))(nn.MaxPool2d),
    lambda k: lambda: nn.AvgPool2d(k),
)
NETWORKS = {
    "one channel": ((1, 9, 7), conv(1, 3, 3), nn.ReLU, pool(2)),
    "two layers, a rest": ((3, 14, 13), conv(3, 6, 5), nn.ReLU, pool(2), conv(6, 17, (2, 3)), pool(2), nn.Tanh),
    "padding, no pooling": ((2, 6, 5), conv(2, 4, 3, padding=1), nn.ReLU, conv(4, 9, 3, padding="same"), nn.Sigmoid),
    "overlap, mean": ((1, 12, 12), conv(1, 8, 3, padding=(2, 0)), pool(3, 2), nn.ReLU, conv(8, 5, 2), nn.Tanh, mean(2)),
    "stride, dilation, no bias": (
        (3, 15, 14), conv(3, 5, 3, stride=2, bias=False), nn.ReLU, conv(5, 8, 3, dilation=2), nn.ReLU,
    ),
    "many channels": ((1, 8, 8), conv(1, 33, 1), nn.ReLU, conv(33, 40, 3), nn.ReLU, pool(2)),
}  # fmt: skip


@pytest.mark.parametrize("name", NETWORKS)
def test_equals_the_loop(name):
    """Clients with one example, whole batches and smaller last ones."""
    loop, fused = (
        images(*NETWORKS[name], execution=rs.Execution(form=f)).run(None) for f in ("loop", "fused")
    )
    torch.testing.assert_close(loop.x_P, fused.x_P, rtol=1e-4, atol=1e-5)
    assert np.allclose(loop.metrics["train_loss"][1:], fused.metrics["train_loss"][1:], rtol=1e-4)


SINGLE_GRADIENTS = {
    "full gradients": {"rule": rs.rules.GradAlign(beta=0.1), "local": rs.Local(SGD(0.1), steps=1)},
    "full losses": {"rule": rs.rules.QFedAvg(q=1.0), "local": rs.Local(SGD(0.1), steps=2)},
    "line search": {"local": rs.Local(rs.optimizers.Armijo(lr=0.5), epochs=1, batch_size=7)},
    "SAM": {"local": rs.Local(rs.optimizers.SAM(lr=0.1), epochs=1, batch_size=7)},
    # Not "linf": it takes signs, and rounding turns that of a gradient near 1e-10, which moves the weights by 1e-3.
    "objective": {"local": rs.Local(SGD(0.1), steps=2, objective=rs.objectives.Adversarial(1.0, norm="l2"))},
    "augmented": {},
}


@pytest.mark.parametrize(("name", "dropout"), in_turn(SINGLE_GRADIENTS, [False, True]))
def test_single_gradients_equal_torchs(name, dropout, monkeypatch):
    sim = images(
        *NETWORKS["two layers, a rest"], *[lambda: nn.Dropout(0.25)] * dropout, **SINGLE_GRADIENTS[name]
    )
    if name == "augmented":
        sim = sim.replaced(data=replace(sim.data, augment=(rs.data.augmentations.RandomFlip(),)))
    loop = sim.replaced(execution=rs.Execution(form="loop")).run(None)
    fused = start_standalone_coordinator(sim.replaced(execution=rs.Execution(form="fused")))
    monkeypatch.delattr(NetworkFunction, "gradient")
    for _ in range(sim.rounds):
        fused.server = fused.step()
    torch.testing.assert_close(loop.x_P, fused.server.x_P, rtol=1e-4, atol=1e-5)


STATEFUL = (
    *NETWORKS["one channel"],
    lambda: nn.BatchNorm2d(3),
    lambda: nn.Dropout2d(0.2),
    nn.GELU,
    nn.Dropout,
)


def test_same_bits_on_any_number_of_hosts(tmp_path):
    changes = {"execution": rs.Execution(form="fused", block=1), "rounds": 3}
    invariants.assert_same_everywhere(images(*STATEFUL, **changes), tmp_path)


def test_same_bits_on_any_number_of_threads():
    run = lambda n: images(
        *STATEFUL, execution=rs.Execution(form="fused"), placement=rs.Placement(threads=n)
    ).run(None)
    one, two, three = map(run, (1, 2, 3))
    assert same(one, two)
    assert same(one, three)


LAYERS = nn.Conv2d(1, 4, 3), nn.Conv2d(4, 4, 3, padding=1), nn.Linear(36, 3)
LIKE = {
    "functions": lambda l, x: l[2](torch.flatten(F.relu(l[1](F.max_pool2d(F.relu(l[0](x)), 2))), 1)),
    "methods": lambda l, x: l[2](l[1](F.avg_pool2d(l[0](x).tanh(), 2)).relu_().view(x.size(0), -1)),
    "view": lambda l, x: l[2](l[1](F.max_pool2d(l[0](x), kernel_size=2, stride=[2, 2])).view(-1, 36)),
}


@pytest.mark.parametrize("forward", LIKE)
def test_a_network_with_its_own_forward_equals_the_loop(forward):
    model = rs.models.Custom(lambda: Calling(LIKE[forward], *LAYERS))
    loop, fused = (
        images((1, 8, 8), model=model, execution=rs.Execution(form=f)).run(None) for f in ("loop", "fused")
    )
    torch.testing.assert_close(loop.x_P, fused.x_P, rtol=1e-4, atol=1e-5)
