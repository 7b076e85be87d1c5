"""Blocks that turn a random network into a non-sequential graph. Each preserves the shape of its input."""

from __future__ import annotations

import math
from collections.abc import Callable

import torch
from torch import Tensor, nn
from torch.nn import functional as F


def conv_or_linear(inputs: int, outputs: int, kernel: int) -> nn.Module:
    """Return a convolution that keeps the size of images; a linear layer if ``kernel`` is 0."""
    return nn.Conv2d(inputs, outputs, kernel, padding=kernel // 2) if kernel else nn.Linear(inputs, outputs)


class Block(nn.Module):
    """Layers, and a function of the input and of them."""

    def __init__(self, function: Callable[..., Tensor], *layers: nn.Module) -> None:
        super().__init__()
        self.function = function
        self.layers = nn.ModuleList(layers)

    def forward(self, x: Tensor) -> Tensor:
        """Call the function."""
        return self.function(x, *self.layers)


def residual(width: int, kernel: int = 0) -> nn.Module:
    """Return x + relu(f(x))."""
    return Block(lambda x, f: x + F.relu(f(x)), conv_or_linear(width, width, kernel))


def basic(width: int, kernel: int = 0) -> nn.Module:
    """Return the block of a ResNet, with group or layer normalisation."""
    norm = lambda: nn.GroupNorm(math.gcd(width, 2), width) if kernel else nn.LayerNorm(width)
    layer = lambda: conv_or_linear(width, width, kernel)
    inner = nn.Sequential(layer(), norm(), nn.ReLU(inplace=True), layer(), norm())
    return Block(lambda x, f: f(x).add_(x).relu_(), inner)


def dense(width: int, kernel: int = 0) -> nn.Module:
    """Return two layers of a DenseNet and a transition."""

    def forward(x: Tensor, first: nn.Module, second: nn.Module, transition: nn.Module) -> Tensor:
        for layer in (first, second):
            x = torch.cat([x, F.relu(layer(x))], 1)
        return transition(x)

    growth = width // 2
    layers = (conv_or_linear(width + k * growth, growth, kernel) for k in range(2))
    return Block(forward, *layers, conv_or_linear(width + 2 * growth, width, min(kernel, 1)))


def branches(width: int, kernel: int = 0) -> nn.Module:
    """Return two layers side by side, as in Inception."""
    layers = (
        conv_or_linear(width, width // 2, kernel),
        conv_or_linear(width, width - width // 2, min(kernel, 1)),
    )
    return Block(lambda x, f, g: torch.cat([F.relu(f(x)), torch.tanh(g(x))], 1), *layers)


def gate(width: int, kernel: int = 0) -> nn.Module:
    """Return a highway layer, or for images a squeeze and excitation."""

    def highway(x: Tensor, f: nn.Module, g: nn.Module) -> Tensor:
        share = torch.sigmoid(g(x))
        return share * F.relu(f(x)) + (1 - share) * x

    def excite(x: Tensor, f: nn.Module, g: nn.Module) -> Tensor:
        return x * torch.sigmoid(g(F.relu(f(x.mean((2, 3))))))[:, :, None, None]

    return Block(excite if kernel else highway, nn.Linear(width, width), nn.Linear(width, width))


def adapter(width: int, kernel: int = 0) -> nn.Module:
    """Return a frozen layer with a trained one of low rank beside it (LoRA)."""
    low = nn.Sequential(conv_or_linear(width, 4, kernel), conv_or_linear(4, width, min(kernel, 1)))
    return Block(
        lambda x, f, g: f(x) + 2 * g(x), conv_or_linear(width, width, kernel).requires_grad_(False), low
    )


def inverted_residual(width: int, kernel: int) -> nn.Module:
    """Return the block of a MobileNet for images: widen, filter each channel by itself, narrow; with hard swish."""
    wide = 3 * width
    depthwise = nn.Conv2d(wide, wide, kernel, padding=kernel // 2, groups=wide)
    layers = nn.Conv2d(width, wide, 1), nn.Hardswish(), depthwise, nn.Hardswish(), nn.Conv2d(wide, width, 1)
    return Block(lambda x, f: x + f(x), nn.Sequential(*layers))


def twice(width: int, kernel: int = 0) -> nn.Module:
    """Return one layer that is applied twice."""
    return Block(lambda x, f: f(F.relu(f(x))), conv_or_linear(width, width, kernel))


GRAPHS: dict[str, Callable[..., nn.Module]] = {
    "residual": residual,
    "basic": basic,
    "dense": dense,
    "branches": branches,
    "gate": gate,
    "adapter": adapter,
    "prelu": lambda width, kernel=0: nn.PReLU(width if kernel else 1),
}
"""Blocks that the form ``fused`` takes, by name. Each is made from its width or channels, and a ``kernel``."""
UNUSUAL: dict[str, Callable[..., nn.Module]] = {
    "twice": twice,
    "softplus": lambda width, kernel=0: nn.Softplus(),
    "separate": lambda width, kernel=0: (
        nn.Conv2d(width, width, kernel, padding="same", groups=width) if kernel else nn.RMSNorm(width)
    ),
}
"""Less usual ones. Of these it takes only the convolution."""
