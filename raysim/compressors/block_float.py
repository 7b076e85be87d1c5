"""Floats of eight or four bits, in blocks that share a scale."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

import torch
from torch import Tensor
from torch.nn.functional import pad

from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import Count
from raysim._exchange.channel.message_bit_packing import Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.layers import layer_widths

MANTISSA = 23  # bits of a float32's mantissa
BIAS = 127  # of its exponent


class SmallFloat(NamedTuple):
    """A format of floats. Its magnitudes are numbered from zero upwards, which gives the bits after the sign.

    Args:
        bits: length of a number, with its sign.
        mantissa: bits of the mantissa.
        lowest: exponent of the smallest normal number. Below that number the spacing stays the same.
        largest: the largest finite number.
    """

    bits: int
    mantissa: int
    lowest: int
    largest: float

    def nearest(self, size: Tensor) -> Tensor:
        """Return the number of the nearest magnitude, as int32, for floats in [0, largest]. It overwrites them."""
        exponent = (size.view(torch.int32) >> MANTISSA).sub_(BIAS).clamp_(min=self.lowest)
        steps = size.mul_(_power_of_two(self.mantissa - exponent)).round_()
        first = exponent.sub_(self.lowest).mul_(1 << self.mantissa)
        return first.add_(steps.to(torch.int32))

    def decode_magnitudes(self, number: Tensor) -> Tensor:
        """Return the magnitudes with these int32 numbers."""
        above = (number >> self.mantissa).sub_(1).clamp_(min=0)
        steps = number - (above << self.mantissa)
        return _power_of_two(above.add_(self.lowest - self.mantissa)).mul_(steps)


FORMATS = {
    "e4m3": SmallFloat(8, 3, -6, 448.0),
    "e5m2": SmallFloat(8, 2, -14, 57344.0),
    "e2m1": SmallFloat(4, 1, 0, 6.0),
    "e3m0": SmallFloat(4, 0, -2, 16.0),
}


@dataclass(frozen=True)
class BlockFloat(Compressor):
    """Floats of eight or four bits, scaled so that the largest number of each block is the format's largest.

    Each layer is cut into blocks of consecutive numbers, of which the last may be shorter. With the largest magnitude m
    of a block and the largest float F of the format, v becomes (m / F) round(F v / m), where round gives the nearest
    float. So nothing overflows, and zero stays zero. If a number is not finite, its whole block becomes so.

    "e4m3" and "e5m2" are torch's ``float8_e4m3fn`` and ``float8_e5m2``, with F = 448 and 57,344. Of the formats with
    four bits, "e2m1" has the magnitudes 0, 0.5, 1, 1.5, 2, 3, 4 and 6, and "e3m0" has 0 and the powers of two from 1/4
    to 16. Ties go to the even mantissa; "e3m0" has none, and rounds those between two powers up.

    Numbers that are small for their block become zero: below m/24 in "e2m1", and m/128 in "e3m0". ``Feedback`` sends
    them later.

    A number takes 8 or 4 bits, and each block 32 more for m. With ``Devices.collectives`` the sum of the messages is
    rounded in the same way, with its own scales.

    Paper: Micikevicius et al., FP8 Formats for Deep Learning, 2022, https://arxiv.org/abs/2209.05433. The scale is that
    of torchft (quantization.py), whose blocks are the rows of a matrix.

    Args:
        format: bits of exponent and mantissa: "e4m3" or "e5m2" for eight bits, "e2m1" or "e3m0" for four.
        block: numbers that share a scale, at least 1; None for a whole layer.
    """

    quantises = True
    example_fields = ({}, {"format": "e2m1", "block": 8})

    format: Literal["e4m3", "e5m2", "e2m1", "e3m0"] = "e4m3"
    block: Count | None = 128

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return each block's largest magnitude, and the bits of each float."""
        small = FORMATS[self.format]
        floats_CP = torch.empty(rows_CP.shape, dtype=torch.uint8, device=rows_CP.device)
        scales = []
        for layer_Cn, floats_Cn in _layer_view_pairs(sender, rows_CP, floats_CP):
            size_CBd = self._split_into_blocks(layer_Cn).abs()
            scale_CB1 = size_CBd.amax(2, keepdim=True)
            # Dividing first cannot overflow. It gives NaN for a block of zeros.
            size_CBd.div_(scale_CB1).nan_to_num_(0.0).mul_(small.largest)
            number_Cn = small.nearest(size_CBd).flatten(1)[:, : layer_Cn.shape[1]]
            floats_Cn.copy_(number_Cn.add_(layer_Cn < 0, alpha=1 << (small.bits - 1)))
            scales.append(scale_CB1.squeeze(2))
        return {"scales": Field(torch.cat(scales, 1)), "floats": Field(floats_CP, small.bits)}

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return each float times m / F."""
        small = FORMATS[self.format]
        sign = 1 << (small.bits - 1)
        floats_CP = code["floats"].values
        scales = code["scales"].values
        rows_CP = mmap_tensor_pool.empty(scales, floats_CP.shape)
        done = 0
        for layer_Cn, floats_Cn in _layer_view_pairs(sender, rows_CP, floats_CP):
            number_CBd = self._split_into_blocks(floats_Cn).to(torch.int32)
            blocks = number_CBd.shape[1]
            size_CBd = small.decode_magnitudes(number_CBd & (sign - 1))
            size_CBd.div_(small.largest).mul_(scales[:, done : done + blocks, None])
            value_CBd = torch.where(number_CBd < sign, size_CBd, -size_CBd)
            layer_Cn.copy_(value_CBd.flatten(1)[:, : layer_Cn.shape[1]])
            done += blocks
        return rows_CP

    def error(self, shapes: list[torch.Size]) -> float:
        """Return the sum of the bounds for normal floats and for a block full of smaller ones, but at most 1."""
        small = FORMATS[self.format]
        relative = 2.0 ** -(small.mantissa + 1)
        of_largest = relative * 2.0**small.lowest / small.largest
        others = self._block_size(max(layer_widths(shapes))) - 1
        return min(1.0, relative**2 + others * of_largest**2)

    def for_sums(self) -> Compressor:
        """Sums travel in the same format."""
        return self

    def _block_size(self, n: int) -> int:
        return n if self.block is None else min(self.block, n)

    def _split_into_blocks(self, layer_Cn: Tensor) -> Tensor:
        """Return a layer in blocks [C, B, d], the last one padded with zeros."""
        n = layer_Cn.shape[1]
        d = self._block_size(n)
        return pad(layer_Cn, (0, -n % d)).unflatten(1, (-1, d))


def _layer_view_pairs(sender: Sender, rows_CP: Tensor, floats_CP: Tensor) -> list[tuple[Tensor, Tensor]]:
    """Return views of both for each layer that is not empty."""
    widths = [n for n in layer_widths(sender.shapes) if n]
    return list(zip(rows_CP.split(widths, 1), floats_CP.split(widths, 1), strict=True))


def _power_of_two(exponent: Tensor) -> Tensor:
    """Return 2^exponent from its bits, which is exact on every device."""
    return ((exponent + BIAS) << MANTISSA).view(torch.float32)
