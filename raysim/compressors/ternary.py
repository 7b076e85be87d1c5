"""TernGrad: each number becomes minus, zero or plus a scale."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core import streams
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.layers import layer_widths

TRITS = 5  # in a byte: 3^5 = 243


@dataclass(frozen=True)
class Ternary(Compressor):
    """TernGrad: each number x of a layer, or of the row, becomes s sign(x) with probability |x| / s, else zero.

    s is the largest magnitude of the layer (or row). It is unbiased, and E||C(x) - x||² ≤ ½ (√d - 1) ||x||² for d
    numbers with one scale; the bound is tight if all but one have a certain magnitude. The paper first clips numbers
    at 2.5 standard deviations of their layer, which is biased and not done here.

    A number takes 1.6 bits, because five fit into a byte, and a scale 32.

    Paper: Wen, Xu, Yan, Wu, Wang, Chen, Li, TernGrad: Ternary Gradients to Reduce Communication in Distributed Deep
    Learning, 2017, https://arxiv.org/abs/1705.07878.

    Args:
        per_layer: use one scale for each parameter tensor instead of one for the row.
    """

    quantises = True
    unbiased: ClassVar[bool] = True
    example_fields = ({}, {"per_layer": False})

    per_layer: bool = True

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the scales, and minus, zero or plus as 0, 1 or 2, five per byte."""
        scale_CL, sign_CP = self._draw_scales_and_signs(rows_CP, sender)
        return {"scales": Field(scale_CL), "trits": Field(_pack_trits(sign_CP), 8)}

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return scale times sign."""
        sign_CP = _unpack_trits(code["trits"].values, sum(s.numel() for s in sender.shapes))
        return self._scale_signs(code["scales"].values, sign_CP, sender)

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Encode and decode at once, without packing signs into bytes."""
        bits = FLOAT * len(layer_widths(sender.shapes, self.per_layer)) + 8 * math.ceil(
            rows_CP.shape[1] / TRITS
        )
        return self._scale_signs(*self._draw_scales_and_signs(rows_CP, sender), sender), float(bits)

    def error(self, shapes: list[torch.Size]) -> float:
        """Return ½ (√d - 1) for the longest layer."""
        return (math.sqrt(max(layer_widths(shapes, self.per_layer))) - 1) / 2

    def _draw_scales_and_signs(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor]:
        """Return the scales [C, L], and the signs as floats, some of them randomly zero."""
        chance_CP = rows_CP.abs()
        layers = chance_CP.split(layer_widths(sender.shapes, self.per_layer), 1)
        scale_CL = torch.stack([layer.amax(1) for layer in layers], 1)
        for layer, scale_C in zip(layers, scale_CL.unbind(1), strict=True):
            layer.div_(torch.where(scale_C > 0, scale_C, 1).unsqueeze(1))
        draw_CP = streams.uniform(sender.key("rounding"), rows_CP.shape[1])
        hit_CP = chance_CP.sub_(draw_CP).ceil_()  # draw < chance, as 0 or 1
        return scale_CL, hit_CP.mul_(rows_CP.sign())

    def _scale_signs(self, scale_CL: Tensor, sign_CP: Tensor, sender: Sender) -> Tensor:
        """Multiply each layer's signs by its scale, in place."""
        for i, layer in enumerate(sign_CP.split(layer_widths(sender.shapes, self.per_layer), 1)):
            layer.mul_(scale_CL[:, i : i + 1])
        return sign_CP


def _pack_trits(sign_CP: Tensor) -> Tensor:
    """Pack five signs into a number below 243, the first one most significant, after padding with zeros."""
    C, P = sign_CP.shape
    trit = sign_CP.new_ones(C, math.ceil(P / TRITS) * TRITS, dtype=torch.uint8)
    trit[:, :P] = sign_CP + 1
    trit = trit.unflatten(1, (-1, TRITS))
    byte = trit[..., 0].clone()
    for j in range(1, TRITS):
        byte.mul_(3).add_(trit[..., j])
    return byte


def _unpack_trits(byte: Tensor, P: int) -> Tensor:
    """Return the first P signs as floats."""
    trit = byte.new_empty(*byte.shape, TRITS)
    for j in reversed(range(TRITS)):
        trit[..., j] = byte % 3
        byte = byte.div(3, rounding_mode="floor")
    return trit.flatten(1)[:, :P].to(torch.float32).sub_(1)
