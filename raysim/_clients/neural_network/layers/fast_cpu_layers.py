"""Faster ways to compute some layers on a CPU, for clients that train one after the other.

All of them change results only within rounding, and depend on shapes alone, never on the machine. A network may fail
with them, for example by ``x.view(len(x), -1)`` or by second derivatives, so it is tried first (see ``purity.py``).
"""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F
from torch.overrides import TorchFunctionMode

from raysim._clients.neural_network.layers.function_overrides import ReplacedFunctions
from raysim._clients.neural_network.layers.recurrent import is_packed_sequence_call, recurrent
from raysim._core.interfaces import Loss
from raysim._core.losses import CrossEntropy

WHOLE = 8
"""Numbers in a vector of a CPU."""
HEAVY = 1 << 18
"""Weights of a convolution from which reordering them for channels last takes longer than it saves."""
SHALLOW = 3
"""Convolutions up to which channels last only pays with max pooling or batch normalisation."""
LIGHT = 1 << 13
"""Weights of a shortcut up to which a matrix product for each image is faster than torch's convolution."""
LARGE = 1 << 11
"""Numbers in an example from which a replaced function saves more than its calls cost."""
LONG = 20
"""Time steps from which the same holds for a recurrent layer."""


class CpuLayers:
    """Changes how layers compute while ``active``.

    - 2d convolutions return their outputs channels last. Torch then adds, pools and normalises vectors of channels, and
      need not reorder images for each convolution. Networks with channels that do not fill whole vectors, as the 6 of
      LeNet or those of a small group in ``nn.GroupNorm``, would be slower and keep torch's usual format. So do
      all layers from the first ``HEAVY`` one on, and ``SHALLOW`` networks without the layers that gain most.
    - 1d convolutions, GRUs and, in the usual format, the shortcuts of ResNets use the functions in ``FASTER``.

    Args:
        module: the network; its layers are changed.
        device: its device; nothing changes on a GPU.

    Attributes:
        channels_last: whether the network allows the first of these changes.
        replaced: whether it allows the second.
    """

    def __init__(self, module: nn.Module, device: torch.device | str) -> None:
        self.active, self.channels_last, self.replaced = False, True, False
        layers = list(module.modules()) if torch.device(device).type == "cpu" else []
        convolutions = [layer for layer in layers if isinstance(layer, nn.Conv2d)]
        widths = [layer.out_channels for layer in convolutions]
        widths += [
            layer.num_channels // layer.num_groups for layer in layers if isinstance(layer, nn.GroupNorm)
        ]
        self.has_images = bool(convolutions) and all(width % WHOLE == 0 for width in widths)
        self._first = convolutions[0] if self.has_images else None
        layout = torch.channels_last
        for layer in convolutions if self.has_images else ():
            layout = torch.contiguous_format if _is_large_convolution(layer) else layout
            layer.register_forward_hook(functools.partial(self._convert_output_format, layout))
        replaceable = [layer for layer in layers if isinstance(layer, (nn.Conv1d, nn.GRU))]
        replaceable += [
            layer for layer in convolutions if not self.has_images and _is_small_strided_1x1_conv(layer)
        ]
        self.has_replacements = bool(replaceable)
        for layer in replaceable:
            layer.forward = functools.partial(self._forward_with_fast_ops, layer.forward)

    def gains_from_channels_last(self, forward: Callable[[], object]) -> bool:
        """Return whether channels last saves more than reordering takes, for the network that ``forward`` calls."""
        with _Called() as called:
            forward()
        return called.names.count("conv2d") > SHALLOW or any(
            name.startswith(("max_pool2d", "batch_norm")) for name in called.names
        )

    def greyscale_as_channels_last(self) -> contextlib.AbstractContextManager[Any]:
        """Return a context in which grey images count as channels last, so that the first outputs need no copy.

        It changes rounding, so the experiment's own loss does without it: stored runs keep their bits.
        """
        first = self._first
        if first is None or first.in_channels > 1 or not (self.active and self.channels_last):
            return contextlib.nullcontext()
        return first.register_forward_pre_hook(_as_channels_last)

    def can_use_mean_cross_entropy(self, loss: Loss, out: Tensor, y_B: Tensor) -> bool:
        """Return whether ``F.cross_entropy`` gives the mean loss: the same gradient in a third of the operations."""
        labels = y_B.dim() == 1 and y_B.dtype == torch.int64
        return self.active and type(loss) is CrossEntropy and out.dim() == 2 and labels

    def _convert_output_format(
        self, layout: torch.memory_format, layer: nn.Module, inputs: Any, out: Tensor
    ) -> Tensor:
        changes = self.active and self.channels_last and out.dim() == 4
        return out.contiguous(memory_format=layout) if changes else out

    def _forward_with_fast_ops(self, forward: Callable[..., Any], *args: Any, **named: Any) -> Any:
        if not (self.active and self.replaced) or torch.is_autocast_enabled("cpu"):
            return forward(*args, **named)
        with ReplacedFunctions(FASTER):
            return forward(*args, **named)


class _Called(TorchFunctionMode):
    """Records the names of torch's functions that are called."""

    def __init__(self) -> None:
        super().__init__()
        self.names: list[str] = []

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self.names.append(getattr(func, "__name__", ""))
        return func(*args, **(kwargs or {}))


def _as_channels_last(layer: nn.Module, inputs: tuple[Any, ...]) -> Tensor | None:
    plain = len(inputs) == 1 and inputs[0].dim() == 4
    return inputs[0].clone(memory_format=torch.channels_last) if plain else None


def _is_large_convolution(layer: nn.Conv2d) -> bool:
    pixels = math.prod(layer.kernel_size)  # filters of one pixel are the same in both formats
    return pixels > 1 and pixels * layer.out_channels * layer.in_channels // layer.groups > HEAVY


def _is_small_strided_1x1_conv(layer: nn.Conv2d) -> bool:
    strided = layer.kernel_size == (1, 1) and layer.stride != (1, 1)
    return strided and layer.in_channels * layer.out_channels <= LIGHT


def conv2d(
    x: Tensor, weight: Tensor, bias: Tensor | None, stride: Any, padding: Any, dilation: Any, groups: int
) -> Tensor:
    """Compute ``F.conv2d``. For filters of one pixel, torch would also reorder the pixels that the stride skips."""
    plain = x.dim() == 4 and weight.shape[2:] == (1, 1) and padding == (0, 0) and groups == 1
    if not plain or x.shape[1:].numel() < LARGE:
        return F.conv2d(x, weight, bias, stride, padding, dilation, groups)
    seen = x[:, :, :: stride[0], :: stride[1]]
    out = torch.bmm(weight.flatten(1).expand(len(x), -1, -1), seen.flatten(2))
    return (out if bias is None else out + bias.unsqueeze(1)).unflatten(2, seen.shape[2:])


def conv1d(
    x: Tensor, weight: Tensor, bias: Tensor | None, stride: Any, padding: Any, dilation: Any, groups: int
) -> Tensor:
    """Compute ``F.conv1d``. Torch would copy an input with adjacent channels, such as a transposed embedding."""
    adjacent = x.dim() == 3 and x.shape[1] % WHOLE == 0 and x.mT.is_contiguous()
    if not adjacent or x.shape[1:].numel() < LARGE or isinstance(padding, str) or groups > 1:
        return F.conv1d(x, weight, bias, stride, padding, dilation, groups)
    image = x.mT.unsqueeze(1).permute(0, 3, 1, 2)
    out = F.conv2d(image, weight.unsqueeze(2), bias, (1, *stride), (0, *padding), (1, *dilation))
    return out.squeeze(2)


def gru(x: Tensor, *rest: Any) -> Any:
    """Compute ``torch.gru``, for which torch takes the gradient of the weights in every time step."""
    if is_packed_sequence_call(rest):
        return torch.gru(x, *rest)
    *_, dropout, train, _, batch_first = rest
    plain = not (dropout and train) and x.shape[int(batch_first)] >= LONG
    return (recurrent("gru") if plain else torch.gru)(x, *rest)


FASTER = {F.conv1d: conv1d, F.conv2d: conv2d, torch.gru: gru}
"""Torch's functions as its layers call them, and what replaces each."""
