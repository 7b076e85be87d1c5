"""Residual networks for small images."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from torch import nn

from raysim._core import torchvision_import
from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import Count
from raysim._exchange.experiment_protocol import Experiment
from raysim.models.norms import check_groups, normalised, stem
from raysim.models.shapes import image

NARROW = {8: 1, 20: 3, 32: 5, 44: 7, 56: 9}
"""Blocks in each of the three stages, by depth."""


@dataclass(frozen=True)
class ResNet(Model):
    """A residual network with normalisation and a first layer for CIFAR.

    The layers are torchvision's. The first convolution is 3 x 3 with stride 1 and no max-pooling follows it, so images
    of 32 x 32 pixels keep their size up to the second stage. With 18 and 34 layers, four stages have 64 to 512
    channels, as for ImageNet. With 8, 20, 32, 44 and 56 layers, three stages have 16, 32 and 64 channels, as in the
    paper's section 4.2 on CIFAR-10, but with a convolution where a skip connection changes the size.

    Paper: He, Zhang, Ren, Sun, Deep Residual Learning for Image Recognition, 2015,
    https://arxiv.org/abs/1512.03385; normalisation: Wu, He, Group Normalization, 2018,
    https://arxiv.org/abs/1803.08494

    Args:
        depth: layers with weights: 18 or 34, or 8, 20, 32, 44 or 56 for a narrow network.
        norm: "group", which does not depend on the batch; or "batch", which normalises by each client's own batches in
            training, and by running statistics, averaged like parameters, during evaluation.
        groups: groups of channels normalised together, a divisor of 64, or of 16 in a narrow network.
        stride: stride of the first convolution; 2 halves the image size and takes a quarter of the time.
    """

    depth: Literal[18, 34, 8, 20, 32, 44, 56] = 18
    norm: Literal["group", "batch"] = "group"
    groups: Count = 32
    stride: Literal[1, 2] = 1

    def check(self) -> None:
        """Require groups that divide the first layer's channels, of which all layers have multiples."""
        check_groups("ResNet", self.norm, self.groups, channels=16 if self.depth in NARROW else 64)

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield ``groups`` under batch normalisation."""
        if self.norm == "batch":
            yield "groups", "it belongs to norm='group'"

    def build(self, data: Dataset) -> nn.Module:
        """Build torchvision's network with another first layer and normalisation."""
        channels, _, _ = image(data, "ResNet", smallest=2)
        if self.depth in NARROW:
            net = _build_narrow_resnet(stem(channels, 16, self.stride), NARROW[self.depth], data.outputs)
            return normalised(net, self.norm, self.groups)
        models = torchvision_import.models()
        net = (models.resnet18 if self.depth == 18 else models.resnet34)(num_classes=data.outputs)
        net.conv1 = stem(channels, 64, self.stride)
        net.maxpool = nn.Identity()
        return normalised(net, self.norm, self.groups)


def _build_narrow_resnet(first: nn.Conv2d, blocks: int, outputs: int) -> nn.Sequential:
    """Build stages of 16, 32 and 64 channels as a chain."""
    layers: list[nn.Module] = [first, nn.BatchNorm2d(16), nn.ReLU()]
    channels = 16
    for width in (16, 32, 64):
        for _ in range(blocks):
            layers.append(_build_residual_block(channels, width))
            channels = width
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, outputs))


def _build_residual_block(channels: int, width: int) -> nn.Module:
    """Build a block of two convolutions, which halves the image if it has more channels than the one before."""
    stride = 1
    shorter = None
    if width != channels:
        stride = 2
        shorter = nn.Sequential(nn.Conv2d(channels, width, 1, stride, bias=False), nn.BatchNorm2d(width))
    block = torchvision_import.models().resnet.BasicBlock(channels, width, stride, shorter)
    for layer in block.modules():
        if isinstance(layer, nn.Conv2d):
            nn.init.kaiming_normal_(layer.weight, mode="fan_out", nonlinearity="relu")
    return block
