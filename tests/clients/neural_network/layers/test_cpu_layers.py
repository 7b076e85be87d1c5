"""Layers that a CPU computes in another way give torch's results, and networks that fail with them do without."""

import pytest
import torch
from torch import nn

from raysim._clients.neural_network.checks.trial_training_step import check_and_wrap_network
from raysim._clients.neural_network.functional_call import NetworkFacts
from raysim._clients.neural_network.layers.fast_cpu_layers import CpuLayers
from raysim._core.interfaces import Dataset
from raysim._core.losses import CrossEntropy
from raysim._experiment.migrations.checkpoint_manifests import migrate_manifest
from tests.support.plain import Calling, assert_as_in_torch

SERIES = torch.randn(60, 1, 32, 64, generator=torch.Generator().manual_seed(3))
"""32 time steps with 64 features, stored as images of one channel."""


def convolving(then=lambda h: h.amax(2), width=8, **options):
    forward = lambda layers, x: layers[1](then(layers[0](x[:, 0].mT)))
    return lambda: Calling(forward, nn.Conv1d(64, 8, 3, **options), nn.Linear(width, 3))


def recurring(**options):
    forward = lambda layers, x: layers[1](layers[0](x[:, 0])[0].mean(1))
    width = 5 * (1 + options.get("bidirectional", False))
    return lambda: Calling(forward, nn.GRU(64, 5, batch_first=True, **options), nn.Linear(width, 3))


def shortcut(**options):
    """Six channels, so that images keep the usual format."""
    forward = lambda layers, x: layers[1](layers[0](x.view(len(x), 4, 16, 32)).tanh().mean((2, 3)))
    return lambda: Calling(forward, nn.Conv2d(4, 6, 1, **options), nn.Linear(6, 3))


def replaced(build):
    y = torch.arange(60).numpy() % 3
    dataset = Dataset(SERIES.numpy(), y, SERIES.numpy(), y, CrossEntropy(), 3)
    return check_and_wrap_network(build(), dataset).facts.replaced


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [
        convolving(),
        convolving(stride=2, padding=3, dilation=2, bias=False),
        convolving(padding=1, padding_mode="reflect"),
        convolving(padding="same"),
        convolving(groups=2),
        shortcut(stride=2, bias=False),
        shortcut(stride=(3, 5)),
        shortcut(stride=2, padding=1),
        shortcut(stride=2, padding=1, padding_mode="circular"),
        shortcut(stride=2, groups=2),
        recurring(),
        recurring(num_layers=2, bidirectional=True, bias=False),
    ],
)
def test_replaced_layers_train_as_in_torch(build):
    assert replaced(build)
    assert_as_in_torch(build, SERIES, form="loop")


def test_a_view_of_a_1d_convolution_keeps_torchs_function():
    build = convolving(lambda h: h.view(len(h), -1), width=240)
    assert not replaced(build)
    assert_as_in_torch(build, SERIES, form="loop")


def test_runs_that_never_tried_the_replacements_resume_without_them():
    stored = NetworkFacts(replaced=True).to_json()
    assert NetworkFacts.from_json(stored).replaced
    del stored["replaced"]
    assert not NetworkFacts.from_json(migrate_manifest({"format": 2, "network": stored})["network"]).replaced


@pytest.mark.parametrize(
    ("channels", "groups", "expected"),
    [(16, 2, True), (16, 4, False), (6, 1, False), (256, 2, False)],
    ids=["whole vectors", "narrow groups", "few channels", "heavy"],
)
def test_the_memory_format_depends_on_the_shapes(channels, groups, expected):
    net = nn.Sequential(nn.Conv2d(channels, channels, 3), nn.GroupNorm(groups, channels))
    CpuLayers(net, "cpu").active = True
    assert net(torch.ones(2, channels, 5, 5)).is_contiguous(memory_format=torch.channels_last) == expected


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        (lambda: [nn.AvgPool2d(2)], False),
        (lambda: [nn.MaxPool2d(2)], True),
        (lambda: [Calling(lambda _, x: torch.max_pool2d(x, 2))], True),
        (lambda: [nn.BatchNorm2d(8)], True),
        (lambda: [nn.Conv2d(8, 8, 3) for _ in range(3)], True),
    ],
)
def test_shallow_networks_use_channels_last_only_for_layers_that_gain(after, expected):
    net = nn.Sequential(nn.Conv2d(1, 8, 3), *after(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(8, 3))
    y = torch.arange(60).numpy() % 3
    dataset = Dataset(SERIES.numpy(), y, SERIES.numpy(), y, CrossEntropy(), 3)
    assert check_and_wrap_network(net, dataset).facts.channels_last == expected
