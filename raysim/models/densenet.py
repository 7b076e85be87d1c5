"""Densely connected networks for small images."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from torch import nn

from raysim._core import torchvision_import
from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import ConfigError, Count
from raysim._exchange.experiment_protocol import Experiment
from raysim.models.norms import check_groups, normalised, stem
from raysim.models.shapes import image


@dataclass(frozen=True)
class DenseNet121(Model):
    """A densely connected network of 121 layers with normalisation and a first layer for CIFAR.

    The layers are torchvision's. The first convolution is 3 x 3 with stride 1 and no max-pooling follows it,
    so images of 32 x 32 pixels keep their size up to the first transition.

    Paper: Huang, Liu, van der Maaten, Weinberger, Densely Connected Convolutional Networks, 2016,
    https://arxiv.org/abs/1608.06993; normalisation: Wu, He, Group Normalization, 2018,
    https://arxiv.org/abs/1803.08494

    Args:
        norm: "group" or "batch", as for ``ResNet``.
        groups: groups of channels normalised together, a divisor of 32.
    """

    norm: Literal["group", "batch"] = "group"
    groups: Count = 32

    def check(self) -> None:
        """Require groups that divide 32, as all layers have multiples of 32 channels."""
        check_groups("DenseNet121", self.norm, self.groups, channels=32)

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield ``groups`` under batch normalisation."""
        if self.norm == "batch":
            yield "groups", "it belongs to norm='group'"

    def build(self, data: Dataset) -> nn.Module:
        """Build torchvision's layers as a chain, as its own forward function changes its input in place."""
        return _adapt_torchvision_densenet(
            self,
            data,
            torchvision_import.models().densenet121(num_classes=data.outputs),
            blocks=4,
            channels=64,
        )


@dataclass(frozen=True)
class DenseNet(Model):
    """A densely connected network like ``DenseNet121``, but of any size; the default is small enough for a CPU.

    Paper: Huang, Liu, van der Maaten, Weinberger, Densely Connected Convolutional Networks, 2016,
    https://arxiv.org/abs/1608.06993

    Args:
        growth: channels added by each layer. The first convolution has twice as many.
        blocks: number of layers in each block; height, width and channels are halved between blocks.
        norm: "group" or "batch", as for ``ResNet``.
        groups: groups of channels normalised together, a divisor of every layer's channels.
    """

    growth: Count = 16
    blocks: tuple[Count, ...] = (4, 4, 4)
    norm: Literal["group", "batch"] = "group"
    groups: Count = 8

    def check(self) -> None:
        """Require at least one block, and groups that divide the channels of every layer."""
        if not self.blocks:
            raise ConfigError("DenseNet.blocks must not be empty, got (). Write (4, 4, 4) for three blocks.")
        channels = 2 * self.growth
        widths = []
        for layers in self.blocks:
            widths += [channels + i * self.growth for i in range(layers + 1)]
            channels = widths[-1] // 2
        check_groups("DenseNet", self.norm, self.groups, math.gcd(*widths))

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield ``groups`` under batch normalisation."""
        if self.norm == "batch":
            yield "groups", "it belongs to norm='group'"

    def build(self, data: Dataset) -> nn.Module:
        """Build torchvision's layers as a chain."""
        channels = 2 * self.growth
        net = torchvision_import.models().DenseNet(
            self.growth, self.blocks, channels, num_classes=data.outputs
        )
        return _adapt_torchvision_densenet(self, data, net, len(self.blocks), channels)


def _adapt_torchvision_densenet(
    model: DenseNet121 | DenseNet, data: Dataset, net: Any, blocks: int, channels: int
) -> nn.Module:
    """Replace first layer and normalisation of a torchvision network."""
    colours, _, _ = image(data, type(model).__name__, smallest=2 ** (blocks - 1))
    net.features.conv0 = stem(colours, channels)
    net.features.pool0 = nn.Identity()
    normalised(net, model.norm, model.groups)
    return nn.Sequential(net.features, nn.ReLU(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), net.classifier)
